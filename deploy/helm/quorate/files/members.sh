# Changes the membership from MEMBERS pods to WANTED pods, before Helm changes the pods.
# If the change would cost the quorum, the script fails, and Helm changes nothing.
# Each step can be repeated, so a later run completes or reverts an interrupted one.
set -u
MEMBERS_MAX=5
ATTEMPTS=15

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

url() { echo "$PEER_SCHEME://$NAME-$1.$DOMAIN:2380"; }
is_listed() { case $list in *" $(url "$1"),"*) ;; *) return 1 ;; esac; }

# Counts the ready pods among those that stay, and names the others.
probe() {
    ready=0 down='' has_gap='' pod=0
    while [ "$pod" -lt "$kept" ]; do
        if quorate probe --timeout 1s "http://$NAME-$pod.$DOMAIN:2381" >/dev/null; then
            ready=$((ready + 1)) has_gap=$down
        else
            down="$down $NAME-$pod"
        fi
        pod=$((pod + 1))
    done
}

# A new member has no vote until it has caught up, so its pod may start later.
add_missing() {
    pod=0
    while [ "$pod" -lt "$WANTED" ]; do
        if ! is_listed "$pod"; then
            echo "adding $NAME-$pod"
            quorate member add "$NAME-$pod" --peer-urls "$(url "$pod")" >/dev/null || return
        fi
        pod=$((pod + 1))
    done
}

remove_surplus() {
    pod=$((MEMBERS_MAX - 1))
    while [ "$pod" -ge "$WANTED" ]; do
        if is_listed "$pod"; then
            problem="the smaller cluster needs these pods, which are not ready:$down"
            [ -z "$down" ] || return
            problem="$NAME-$pod cannot be removed"
            echo "removing $NAME-$pod"
            quorate member remove "$(url "$pod")" || return
        fi
        pod=$((pod - 1))
    done
}

attempt() {
    probe
    problem="none of these pods is ready:$down"
    [ "$ready" -gt 0 ] || return
    problem="the members cannot be listed or added; check the credentials of root"
    if list=$(quorate member list -w simple); then
        add_missing && remove_surplus || return
    elif [ "$MEMBERS" != "$WANTED" ]; then
        return 1
    fi
    # Kubernetes updates the last pod first, even if an earlier one is down.
    problem="a rolling update would cost the quorum, because these pods are not ready:$down"
    [ -z "$has_gap" ] || [ $((2 * (ready - 1))) -gt "$kept" ]
}

count=1
until attempt; do
    echo "$problem"
    if [ "$count" -lt "$ATTEMPTS" ]; then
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
