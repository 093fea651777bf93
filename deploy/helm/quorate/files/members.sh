# Changes the membership from MEMBERS pods to WANTED pods, before Helm changes the pods.
# If the change would cost the quorum, the script fails, and Helm changes nothing.
# Each step can be repeated, so a later run completes or reverts an interrupted one.
set -u
MEMBERS_MAX=5
ATTEMPTS=15
# The attempts if pods that already run were added, which then have to fetch the data.
ATTEMPTS_AFTER_LOSS=60
# The exit status of `quorate member show`.
NOT_A_MEMBER=3

# Some tools also run the hook before the installation.
[ -n "${MEMBERS:-}" ] || exit 0

# `helm template` cannot read the installed scheme, so its manifests may have the other one.
if [ "${PEER_SCHEME_INSTALLED:-$PEER_SCHEME}" != "$PEER_SCHEME" ]; then
    echo "stopping the upgrade, because the members use $PEER_SCHEME_INSTALLED, not $PEER_SCHEME;" \
        "set auth.peer.secureTransport to true for https, or to false for http"
    exit 1
fi

[ -z "${QUORATE_PASSWORD:-}" ] || export QUORATE_USER=root
kept=$((MEMBERS < WANTED ? MEMBERS : WANTED))

peer_url() { echo "$PEER_SCHEME://$NAME-$1.$DOMAIN:2380"; }
client_url() { echo "$CLIENT_SCHEME://$NAME-$1.$DOMAIN:2379"; }

# Counts the ready pods among those that stay, and names the others.
probe() {
    ready=0 down='' has_gap='' pod=0
    while [ "$pod" -lt "$kept" ]; do
        if quorate probe --timeout 1s "http://$NAME-$pod.$DOMAIN:2381"; then
            ready=$((ready + 1)) has_gap=$down
        else
            down="$down $NAME-$pod"
        fi
        pod=$((pod + 1))
    done
}

# Finds the wanted pods that are not members, and the members that are not wanted.
compare() {
    missing='' surplus='' pod=0
    while [ "$pod" -lt "$MEMBERS_MAX" ]; do
        error=$(quorate member show "$(peer_url "$pod")" 2>&1 >/dev/null)
        case $? in
        0) [ "$pod" -lt "$WANTED" ] || surplus="$surplus $pod" ;;
        "$NOT_A_MEMBER") [ "$pod" -ge "$WANTED" ] || missing="$missing $pod" ;;
        *) echo "$error"; return 1 ;;
        esac
        pod=$((pod + 1))
    done
}

# A new member has no vote until it has caught up, so its pod may start later.
add_missing() {
    for pod in $missing; do
        echo "adding $NAME-$pod"
        quorate member add "$NAME-$pod" --peer-urls "$(peer_url "$pod")" >/dev/null || return
        [ "$pod" -ge "$kept" ] || attempts=$ATTEMPTS_AFTER_LOSS
    done
}

# A member that removes itself first fails its probe, until the service no longer routes to it.
# The others remove it only if it serves no client. A member that is merely slow still has clients.
remove() {
    echo "removing $NAME-$1"
    member=$(peer_url "$1") own="--endpoints=$(client_url "$1")"
    if quorate member show "$member" "$own" --dial-timeout 8s --command-timeout 15s >/dev/null; then
        quorate member remove "$member" "$own" --dial-timeout 8s --command-timeout 3m
    else
        quorate member remove "$member"
    fi
}

remove_surplus() {
    [ -n "$surplus" ] || return 0
    problem="the smaller cluster needs these pods, which are not ready:$down"
    [ -z "$down" ] || return

    # The first pod always stays. If this transfer fails, the removal only causes an election.
    endpoints=$QUORATE_ENDPOINTS
    for pod in $surplus; do endpoints="$endpoints,$(client_url "$pod")"; done
    quorate move-leader "$NAME-0" --endpoints "$endpoints"

    # The members leave the service at the same time. The cluster then removes one after another.
    for pod in $surplus; do remove "$pod" & done
    wait
    problem="some members cannot be removed"
    compare && [ -z "$surplus" ]
}

attempt() {
    probe
    problem="none of these pods is ready:$down"
    [ "$ready" -gt 0 ] || return
    problem="the members cannot be listed or added; check the credentials of root"
    if compare; then
        add_missing && remove_surplus || return
    elif [ "$MEMBERS" != "$WANTED" ]; then
        return 1
    fi
    # Kubernetes updates the last pod first, even if an earlier one is down.
    problem="a rolling update would cost the quorum, because these pods are not ready:$down"
    [ -z "$has_gap" ] || [ $((2 * (ready - 1))) -gt "$kept" ]
}

# A pod acts on a new request at its next start. In a cluster with a quorum, that might be months
# later, while the other pods are down.
check_survivor() {
    survivor=${SURVIVOR%/*}
    ordinal=${survivor##*-}
    problem="startFromSurvivor.pod is $survivor, but the pods are $NAME-0 to $NAME-$((MEMBERS - 1))"
    [ "$survivor" = "$NAME-$ordinal" ] && [ "$ordinal" -lt "$MEMBERS" ] || return

    problem="startFromSurvivor needs the current replicaCount, which is $MEMBERS; scale afterwards"
    [ "$WANTED" = "$MEMBERS" ] || return

    probe
    problem="startFromSurvivor has a new request, but the cluster has a quorum; remove that value"
    [ "$ready" = 0 ]
}

if [ -n "$SURVIVOR" ] && [ "$SURVIVOR" != "${SURVIVOR_INSTALLED:-}" ]; then
    check_survivor && exit 0
    echo "stopping the upgrade, because $problem"
    exit 1
fi

count=1 attempts=$ATTEMPTS
until attempt; do
    echo "$problem"
    if [ "$count" -lt "$attempts" ]; then
        count=$((count + 1))
        sleep 2
    elif [ "$ready" = 0 ] && [ "$WANTED" -ge "$MEMBERS" ]; then
        echo "continuing, because the upgrade may be the repair; repeat it to add any new members"
        exit 0
    else
        echo "stopping the upgrade; repair the cluster, and repeat it"
        exit 1
    fi
done
