# Starts the member of this pod. The script never changes the membership; only members.sh does.
#
# A member with data ignores the list of founders. An empty member founds a cluster only if all
# MEMBERS pods are empty. Otherwise it joins, at the latest when the running cluster calls it.
set -eu
files=$QUORATE_DATA_DIR/member/snap/db
peer() { echo "$NAME-$1=$PEER_SCHEME://$NAME-$1.$DOMAIN:2380"; }

# The volume is left from a larger cluster. A quorum has confirmed that it no longer needs the data.
if [ -e "$files/removed" ]; then
    echo "deleting the data of a member that the cluster has removed" >&2
    # An interrupted deletion must not leave a damaged data directory.
    mv "$QUORATE_DATA_DIR" "$QUORATE_DATA_DIR.removed"
fi
rm -rf "$QUORATE_DATA_DIR.removed"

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

# The peers dial the URL in the data. With the other scheme, an update would cut off each member in
# turn. It ends at the first pod that fails, so the others keep their quorum.
has_url() {
    # BusyBox's grep ignores the rest of a line after a zero byte.
    cat "$files"/snapshot-* "$files"/log-*.seg 2>/dev/null | tr -d '\000' 2>/dev/null |
        grep -qF "$1://$NAME-$ordinal.$DOMAIN:2380"
}
if [ "$PEER_SCHEME" = https ]; then other=http; else other=https; fi
if ! has_url "$PEER_SCHEME" && has_url "$other"; then
    echo "the members in this volume use $other, not $PEER_SCHEME;" \
        "set auth.peer.secureTransport to true for https, or to false for http" >&2
    exit 1
fi

export QUORATE_INITIAL_CLUSTER="$cluster" QUORATE_INITIAL_ADVERTISE_PEER_URLS="${own#*=}"
exec quorate serve
