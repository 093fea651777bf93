# Starts the member of this pod. The script never adds a member; only members.sh does.
# A pod that added itself would let `kubectl scale` grow a cluster, and scaling back would then
# cost the quorum.
#
# A member with data ignores the list of founders. An empty member founds a cluster only if all
# MEMBERS pods are empty. Otherwise it joins, at the latest when the running cluster calls it.
set -eu
peer() { echo "$NAME-$1=$PEER_SCHEME://$NAME-$1.$DOMAIN:2380"; }

cluster='' pod=0
while [ "$pod" -lt "$MEMBERS" ]; do
    cluster="$cluster${cluster:+,}$(peer "$pod")"
    # If a member is ready, an empty one need not wait for that call. One with data then checks
    # that its volume is not left from an earlier cluster.
    if [ -z "${QUORATE_INITIAL_CLUSTER_STATE:-}" ] &&
        quorate probe --timeout 1s "http://$NAME-$pod.$DOMAIN:2381" >/dev/null 2>&1; then
        export QUORATE_INITIAL_CLUSTER_STATE=existing
    fi
    pod=$((pod + 1))
done
ordinal=${QUORATE_NAME##*-}
own=$(peer "$ordinal")
if [ "$ordinal" -ge "$MEMBERS" ]; then
    echo "this pod exceeds replicaCount, which is $MEMBERS; scale with 'helm upgrade'" >&2
    cluster="$cluster,$own"
    export QUORATE_INITIAL_CLUSTER_STATE=existing
fi

# SURVIVOR is POD/NUMBER. The member remembers each number, and ignores it at its later starts.
case ${SURVIVOR:-} in
"$QUORATE_NAME"/*) export QUORATE_FORCE_NEW_CLUSTER_ONCE="${SURVIVOR#*/}" ;;
esac

export QUORATE_INITIAL_CLUSTER="$cluster" QUORATE_INITIAL_ADVERTISE_PEER_URLS="${own#*=}"
exec quorate serve
