//go:build linux

package chart

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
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
	for ordinal := range 5 {
		if !i.hasData(ordinal) {
			t.Fatalf("%s has lost its data before it was added again", podName(ordinal))
		}
	}
	i.scale(5)

	i.withoutFailures(func() {
		_, err := i.helm("rollback", release, "--wait")
		i.check(err)
	})
	i.verify("rolled back from 5 to 1", 1)
	i.scale(3)

	// The client keeps its first certificate and CA, and the members briefly have different ones.
	i.update("auth.renewal=1")
	for _, name := range []string{"-server", "-root", "-peer"} {
		old, _ := i.secret(release + name)
		renewed, err := i.secret(release + name + "-1")
		if err != nil || bytes.Equal(old["tls.crt"], renewed["tls.crt"]) || bytes.Equal(old["ca.crt"], renewed["ca.crt"]) {
			t.Fatalf("the certificates in %s were not renewed: %v", release+name, err)
		}
	}

	err := i.deploy(3, "--set", "auth.peer.secureTransport=false")
	if !strings.Contains(fmt.Sprint(err), "cannot change") {
		t.Fatalf("the scheme of the peers has changed: %v", err)
	}

	// The volumes and the secrets outlive the release.
	i.uninstall()
	i.check(i.deploy(3, "--install"))
	i.verify("installed again", 3)
}

// TestFailures begins with three members, which have users and TLS.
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

	// An upgrade that fails after its hook leaves pods without members. They must keep their data
	// and must not add themselves. The next upgrade must add them.
	i.awaitLog(podName(2), "keeps its data", func() {
		if i.deploy(1, "--set", "persistence.size=9Gi") == nil {
			t.Fatal("an invalid upgrade has succeeded")
		}
	})
	i.verify("an upgrade failed after its hook", 1)
	if !i.hasData(1) || !i.hasData(2) {
		t.Fatal("a removed member has lost its data")
	}
	i.scale(3)

	i.loseVolume(2)
	i.verify("a later member lost its volume", 3)
	i.update("podAnnotations.update=yes")
}

// TestEviction deletes a new pod during its first download. Its successor must join.
func TestEviction(t *testing.T) {
	i := install(t, "default", 3, "--set-json", `extraEnvVars=[
		{"name": "QUORATE_SNAPSHOT_LOG_BYTES", "value": "2000000"},
		{"name": "QUORATE_SNAPSHOT_TRAILING_BYTES", "value": "0"}]`)
	i.outgrowLogs()

	// On a fast link, the download would end during the pod's preStop hook.
	i.locked(func() { i.slow[podName(3)] = true })
	i.check(i.deploy(5, "--wait=hookOnly"))
	i.await(func() error { return i.call("GET", core+"/pods/"+podName(3), "", nil) })
	i.await(func() error {
		if !i.hasFile(3, "*.part") {
			return errors.New("the download has not begun")
		}
		return nil
	})

	i.stop(3)
	if i.hasFile(3, "snapshot-*.snap") {
		t.Fatal("the download has ended before the pod stopped")
	}

	i.locked(func() { clear(i.slow) })
	restarts := i.restarts(func() {
		i.resume()
		i.verify("a new pod was deleted during its download", 5)
	})
	if count := restarts[podName(3)]; count != 1 {
		t.Fatalf("%s has needed %d starts", podName(3), count)
	}
}

// TestKubectlScale changes the number of pods without Helm. Scaling back must repair the cluster.
func TestKubectlScale(t *testing.T) {
	i := install(t, "default", 1)
	i.awaitLog(podName(2), "add it first", func() { i.setReplicas(3) })
	i.setReplicas(1)
	i.awaitDeletion(core + "/pods/" + podName(1))
	i.verify("scaled to 3 and back", 1)

	// The field now belongs to kubectl, so Helm must take it back.
	i.check(i.deploy(3, "--force-conflicts"))
	i.verify("scaled with Helm", 3)

	for _, count := range []int{1, 0} {
		i.setReplicas(count)
		for ordinal := count; ordinal < 3; ordinal++ {
			i.awaitDeletion(core + "/pods/" + podName(ordinal))
		}
		i.setReplicas(3)
		i.verify(fmt.Sprintf("scaled to %d and back", count), 3)
	}
}

// TestRestore starts a new cluster from a backup, and then leaves the value in place.
func TestRestore(t *testing.T) {
	i := install(t, "default", 1)
	i.check(i.call("POST", core+"/persistentvolumeclaims", `{"metadata": {"name": "backups"},
		"spec": {"accessModes": ["ReadOnlyMany"], "resources": {"requests": {"storage": "1Gi"}}}}`, nil))
	i.check(os.MkdirAll(i.volume("backups"), 0o755))
	var saved []string
	i.locked(func() { saved = slices.Clone(i.acknowledged) })
	_, err := i.command(0, "snapshot", "save", i.volume("backups")+"/backup.snap")
	i.check(err)

	i.uninstall()
	claim := core + "/persistentvolumeclaims/data-" + podName(0)
	i.check(i.call("DELETE", claim, "", nil))
	i.awaitDeletion(claim)
	i.locked(func() { i.acknowledged, i.clusterID, i.ids = saved, 0, nil })
	i.values = i.write("restore.yaml",
		[]byte("startFromSnapshot: {enabled: true, existingClaim: backups, snapshotFilename: backup.snap}"))
	i.check(i.deploy(3, "--install"))
	i.verify("restored", 3)

	i.awaitLog(podName(1), "--initial-restore is ignored", func() { i.loseVolume(1) })
	i.verify("a volume was lost", 3)

	// Without a running member, the empty pod cannot know that the cluster exists.
	i.stop(1, 2)
	i.awaitLog(podName(0), "restored the backup", func() { i.loseVolume(0) })
	i.resume()
	i.verify("a volume was lost while all pods were down", 3)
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
	if !strings.Contains(notes, "members connect without TLS") {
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
		i.awaitLog(podName(2), "the data lists this member at http:", func() {
			i.applyRendered("kind: StatefulSet", "  name: "+release+"-peer")
		})
		i.await(func() error { _, err := i.voters(0, 3); return err })
	})
	if restarts[podName(0)] != 0 || restarts[podName(1)] != 0 {
		t.Fatalf("the update has continued: %v", restarts)
	}
}

// TestClearClients upgrades a release of a chart whose default was no TLS for clients.
func TestClearClients(t *testing.T) {
	i := prepare(t, "default")
	current := i.chart
	i.chart = current + "/../../../compat/go/chart/testdata/clear-by-default.tgz"
	i.check(i.deploy(3, "--install"))
	i.connect(3)

	i.chart = current
	i.update("podAnnotations.update=yes")
	if _, err := i.secret(release + "-server"); !errors.Is(err, errNotFound) {
		t.Fatalf("the release has a server certificate: %v", err)
	}

	i.check(i.deploy(3, "--set", "auth.client.secureTransport=true"))
	i.trustServer()
	i.verify("TLS was turned on", 3)

	// The default keeps that choice too, and the hook uses it.
	i.scale(1)

	// Only the StatefulSet records the choice. Operators delete it to change its claims.
	set := "/apis/apps/v1/namespaces/" + namespace + "/statefulsets/" + release
	i.check(i.call("DELETE", set, `{"propagationPolicy": "Orphan"}`, nil))
	i.awaitDeletion(set)
	if err := i.deploy(1); !strings.Contains(fmt.Sprint(err), "its StatefulSet is missing") {
		t.Fatalf("the chart has guessed the scheme of the clients: %v", err)
	}
	i.check(i.deploy(1, "--set", "auth.client.secureTransport=true"))
	i.verify("the StatefulSet was created again", 1)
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
