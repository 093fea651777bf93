//go:build linux

package chart

import (
	"fmt"
	"strings"
	"testing"
)

// TestScaling begins with one member, which has mutual TLS and users.
func TestScaling(t *testing.T) {
	i := install(t, "tls", 1)
	i.scale(3)

	// The first pod has founded the cluster alone. It must not do so again.
	i.stop(1, 2)
	i.awaitLog(podName(0), "waiting", func() { i.loseVolume(0) })
	i.resume()
	i.verify("the founder lost its volume while the others were down", 3)

	i.scale(5)
	i.stop(1)
	i.refuses("the smaller cluster needs these pods", 3)
	i.resume()
	i.verify("a smaller size was refused", 5)
	i.scale(3)
	i.scale(1)
	i.scale(5)

	_, err := i.helm("rollback", release, "--wait")
	i.check(err)
	i.verify("rolled back from 5 to 1", 1)
	i.scale(3)
	i.update()

	err = i.deploy(3, "--set", "auth.peer.secureTransport=false")
	if !strings.Contains(fmt.Sprint(err), "cannot change") {
		t.Fatalf("the scheme of the peers has changed: %v", err)
	}

	// The volumes and the secrets outlive the release.
	i.uninstall()
	i.check(i.deploy(3, "--install"))
	i.verify("installed again", 3)
}

// TestFailures begins with three members, which have users.
func TestFailures(t *testing.T) {
	i := install(t, "default", 3)
	i.loseVolume(1)
	i.verify("a volume was lost", 3)

	i.stop(0)
	i.refuses("none of these pods is ready", 1)
	i.refuses("a rolling update would cost the quorum", 3, "--set", "podAnnotations.update=no")
	i.resume()
	i.verify("upgrades were refused", 3)

	// An upgrade must be possible without a quorum, because it may be the repair.
	i.stop(0, 1, 2)
	i.awaitLog("hook", "continuing", func() { i.check(i.deploy(3, "--wait=hookOnly")) })
	i.resume()
	i.verify("all pods were stopped", 3)

	// The volume of the last pod does not know of its removal.
	i.stop(2)
	i.scale(1)
	i.resume()
	i.awaitLog(podName(2), "deleting the data", func() { i.scale(3) })

	// An upgrade that fails after its hook leaves pods without members. They must not add
	// themselves, and the next upgrade must add them.
	i.awaitLog(podName(2), "deleting the data", func() {
		if i.deploy(1, "--set", "persistence.size=9Gi") == nil {
			t.Fatal("an invalid upgrade has succeeded")
		}
	})
	i.verify("an upgrade failed after its hook", 1)
	i.scale(3)

	i.loseVolume(2)
	i.verify("a later member lost its volume", 3)
	i.update()
}

// TestOldVolumes grows a new cluster of one member onto the volumes of an earlier cluster.
func TestOldVolumes(t *testing.T) {
	i := install(t, "default", 3)
	i.uninstall()
	i.check(i.call("DELETE", core+"/persistentvolumeclaims/data-"+podName(0), "", nil))
	i.locked(func() { i.size = 1 })
	i.check(i.deploy(1, "--install"))
	i.locked(func() { i.acknowledged, i.clusterID, i.ids = nil, 0, nil })
	i.verify("installed without the first volume", 1)

	i.awaitLog(podName(1), "could revive", func() {
		i.awaitLog(podName(2), "could revive", func() { i.check(i.deploy(3, "--wait=hookOnly")) })
	})
	i.loseVolume(1)
	i.loseVolume(2)
	i.verify("the old volumes were deleted", 3)
}
