//go:build linux

package chart

import (
	"errors"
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

// TestFailures begins with three members, which have users and peer TLS.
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

// TestClearPeers upgrades a release without peer TLS by values that have the default.
func TestClearPeers(t *testing.T) {
	i := install(t, "clear", 1)
	i.values = i.chart + "/ci/default-values.yaml"
	i.scale(3)
	i.check(i.deploy(3, "--reuse-values"))
	if _, err := i.secret(release + "-peer"); !errors.Is(err, errNotFound) {
		t.Fatalf("the release has a peer certificate: %v", err)
	}
	notes, err := i.helm("get", "notes", release)
	if !strings.Contains(notes, "connect without TLS") {
		t.Fatalf("the notes have no warning: %s %v", notes, err)
	}
	err = i.deploy(3, "--set", "auth.peer.existingSecret=own")
	if !strings.Contains(fmt.Sprint(err), "cannot change") {
		t.Fatalf("the scheme of the peers has changed: %v", err)
	}

	// `helm template` does not know the installed scheme. The hook must refuse its manifests.
	i.awaitLog("hook", "the members use http, not https", func() { i.applyRendered("kind: Job") })

	// Without the hook, the update must end at its first pod.
	restarts := i.restarts(func() {
		i.awaitLog(podName(2), "in this volume use http, not https", func() {
			i.applyRendered("kind: StatefulSet", "  name: "+release+"-peer")
		})
		i.await(func() error { _, err := i.voters(0, 3); return err })
	})
	if restarts[podName(0)] != 0 || restarts[podName(1)] != 0 {
		t.Fatalf("the update has continued: %v", restarts)
	}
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
