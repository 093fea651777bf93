//go:build linux

package chart

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

const release = "quorate"

// installation is a release of the chart, to which a client writes all the time.
type installation struct {
	*kubelet
	values, scheme string
	// flags are passed to each `helm upgrade`.
	flags []string
	// credentials are those of the first installation. They must stay valid.
	// While the client writes, a change of them or of the scheme needs the mutex of the kubelet.
	credentials []string
	// size and acknowledged are protected by the mutex of the kubelet.
	size         int
	acknowledged []string
	clusterID    uint64
	// ids has the id of each current member.
	ids map[string]uint64
}

func install(t *testing.T, variant string, size int, flags ...string) *installation {
	i := prepare(t, variant, flags...)
	i.check(i.deploy(size, "--install"))
	i.trustServer()
	i.connect(size)
	return i
}

// prepare starts a cluster without a release.
func prepare(t *testing.T, variant string, flags ...string) *installation {
	i := &installation{kubelet: startKubelet(startCluster(t)), scheme: "http", flags: flags}
	i.values = i.chart + "/ci/" + variant + "-values.yaml"
	return i
}

// trustServer switches the client to TLS, with the CA that the notes name.
func (i *installation) trustServer() {
	i.Helper()
	server, err := i.secret(release + "-server")
	i.check(err)
	authority := "QUORATE_CACERT=" + i.write("ca.crt", server["ca.crt"])
	i.locked(func() { i.scheme, i.credentials = "https", append(i.credentials, authority) })
}

// connect starts the client of a new release, as root.
func (i *installation) connect(size int) {
	if root, err := i.secret(release + "-root"); err == nil {
		i.credentials = append(i.credentials,
			"QUORATE_CERT="+i.write("root.crt", root["tls.crt"]),
			"QUORATE_KEY="+i.write("root.key", root["tls.key"]))
	} else {
		password, err := i.secret(release + "-password")
		i.check(err)
		i.credentials = append(i.credentials, "QUORATE_USER=root:"+string(password["root-password"]))
	}
	i.size = size
	i.running.Go(i.writeKeys)
	i.verify(fmt.Sprint("installed ", size), size)
	status, err := i.execute(0, "auth", "status")
	if err != nil || !strings.Contains(status, "Status: true") {
		i.Fatalf("users are not enabled: %s %v", status, err)
	}
}

func podName(ordinal int) string { return fmt.Sprint(release, "-", ordinal) }

// deploy runs `helm upgrade`, and waits until the pods are updated and ready.
func (i *installation) deploy(size int, flags ...string) error {
	flags = slices.Concat(i.flags, flags)
	_, err := i.helm(append([]string{"upgrade", release, i.chart, "--values", i.values, "--wait",
		"--timeout", patience.String(), "--set", fmt.Sprint("replicaCount=", size)}, flags...)...)
	return err
}

// uninstall returns once the pods are gone. Helm can return earlier, and a new installation would
// then adopt a StatefulSet that is being deleted.
func (i *installation) uninstall() {
	// The default strategy sometimes fails while a resource terminates (helm/helm#31766).
	_, err := i.helm("uninstall", release, "--wait=legacy", "--cascade", "foreground")
	i.check(err)
	i.awaitDeletion("/apis/apps/v1/namespaces/" + namespace + "/statefulsets/" + release)
}

// command runs a client command against one pod.
func (i *installation) command(ordinal int, arguments ...string) (string, error) {
	return output(i.clientCommand(ordinal, arguments...))
}

func (i *installation) clientCommand(ordinal int, arguments ...string) *exec.Cmd {
	command := exec.CommandContext(i.Context(), i.quorate, arguments...)
	i.locked(func() {
		command.Env = append(slices.Clone(i.credentials), fmt.Sprintf(
			"QUORATE_ENDPOINTS=%s://%s.%s-peers.%s.svc:2379", i.scheme, podName(ordinal), release, namespace))
	})
	return command
}

// execute runs a client command in the container of a pod, as `kubectl exec` does.
func (i *installation) execute(ordinal int, arguments ...string) (string, error) {
	var enter func([]string) *exec.Cmd
	i.locked(func() { enter = i.entries[podName(ordinal)] })
	return output(enter(append([]string{"quorate"}, arguments...)))
}

// withoutFailures runs an action while a client writes through the service, each time over a new
// connection. No write may fail.
func (i *installation) withoutFailures(action func()) {
	i.Helper()
	ctx, stop := context.WithCancel(i.Context())
	var client sync.WaitGroup
	defer client.Wait()
	defer stop()

	client.Go(func() {
		for number := 0; ctx.Err() == nil; number++ {
			if err := i.writeThroughService(number); err != nil && ctx.Err() == nil {
				i.Errorf("%s: a write through the service has failed: %v", time.Now().Format(time.TimeOnly), err)
			}
			time.Sleep(pause / 2)
		}
	})
	action()
}

// writeThroughService sends one write to one of the ready pods.
func (i *installation) writeThroughService(number int) error {
	var addresses []string
	i.locked(func() { addresses = slices.Sorted(maps.Keys(i.endpoints)) })
	if len(addresses) == 0 {
		return errors.New("the service has no endpoint")
	}

	command := exec.CommandContext(i.Context(), i.quorate, "put", "routed", "value", "--command-timeout=30s",
		fmt.Sprintf("--endpoints=%s://%s:2379", i.scheme, addresses[number%len(addresses)]),
		fmt.Sprint("--insecure-skip-tls-verify=", i.scheme == "https"))
	command.Env = i.credentials
	_, err := output(command)
	return err
}

// volume returns the directory of a claim.
func (i *installation) volume(claim string) string {
	var stored struct{ Metadata metadata }
	i.check(i.call("GET", core+"/persistentvolumeclaims/"+claim, "", &stored))
	return i.path("claims/" + stored.Metadata.UID)
}

// hasData returns whether the volume of a pod has a member's log.
func (i *installation) hasData(ordinal int) bool { return i.hasFile(ordinal, "log-*") }

// hasFile returns whether the member of a pod has a file whose name matches a pattern.
func (i *installation) hasFile(ordinal int, pattern string) bool {
	files, _ := filepath.Glob(i.volume("data-"+podName(ordinal)) + "/data/member/snap/db/" + pattern)
	return len(files) > 0
}

// outgrowLogs writes large values until no member has the start of its log. A new member must then
// download a checkpoint.
func (i *installation) outgrowLogs() {
	i.Helper()
	// Value files are compressed, so only random bytes make the download long.
	value := make([]byte, 1_000_000)
	rand.Read(value)

	number := 0
	for ordinal := range len(i.ids) {
		i.await(func() error {
			if !i.hasFile(ordinal, "log-0000000000000001.seg") {
				return nil
			}

			number++
			put := i.clientCommand(ordinal, "put", fmt.Sprint("large-", number))
			put.Stdin = bytes.NewReader(value)
			_, err := output(put)
			return errors.Join(fmt.Errorf("%s still has its whole log", podName(ordinal)), err)
		})
	}
}

// setReplicas changes the number of pods, as `kubectl scale` does.
func (i *installation) setReplicas(count int) {
	i.check(i.call("PATCH", "/apis/apps/v1/namespaces/"+namespace+"/statefulsets/"+release+"/scale",
		fmt.Sprintf(`{"spec": {"replicas": %d}}`, count), nil))
}

// awaitDeletion waits until an object no longer exists.
func (i *installation) awaitDeletion(path string) {
	i.Helper()
	i.await(func() error {
		if err := i.call("GET", path, "", nil); !errors.Is(err, errNotFound) {
			return fmt.Errorf("%s still exists (%v)", path, err)
		}
		return nil
	})
}

// writeKeys writes to each pod in turn, so a second cluster would acknowledge keys too.
func (i *installation) writeKeys() {
	for number := 0; i.Context().Err() == nil; number++ {
		key, ordinal := fmt.Sprint("key-", number), 0
		i.locked(func() { ordinal = number % i.size })
		if _, err := i.command(ordinal, "put", key, "value"); err == nil {
			i.locked(func() { i.acknowledged = append(i.acknowledged, key) })
		}
		time.Sleep(pause)
	}
}

// verify waits until the pods are the voters of the first cluster, and accept writes.
// Each pod must have all acknowledged keys, and no member may have been removed and added again.
func (i *installation) verify(step string, size int) {
	i.Helper()
	var before, keys []string
	i.locked(func() { i.size, before = size, i.acknowledged })
	i.await(func() error {
		if i.locked(func() { keys = i.acknowledged }); len(keys) == len(before) {
			return errors.New(step + ": no write succeeds")
		}
		return nil
	})
	ids := map[string]uint64{}
	for ordinal := range size {
		i.await(func() (err error) { ids, err = i.voters(ordinal, size); return err })
		var stored string
		i.await(func() (err error) {
			stored, err = i.command(ordinal, "get", "key-", "--prefix", "--keys-only")
			return err
		})
		found := strings.Fields(stored)
		for _, key := range keys {
			if !slices.Contains(found, key) {
				i.Fatalf("%s: %s lacks %s", step, podName(ordinal), key)
			}
		}
	}
	for name, id := range ids {
		if earlier, existed := i.ids[name]; existed && earlier != id {
			i.Fatalf("%s: %s was removed and added again", step, name)
		}
	}
	i.await(func() (err error) {
		i.locked(func() {
			if len(i.endpoints) != size {
				err = fmt.Errorf("%s: the service routes to %v", step, i.endpoints)
			}
		})
		return err
	})
	i.ids = ids
	i.Logf("%s %s: %d keys", time.Now().Format(time.TimeOnly), step, len(keys))
}

// voters returns the ids of the members, if the pod is ready and lists `size` voters.
func (i *installation) voters(ordinal, size int) (map[string]uint64, error) {
	host := fmt.Sprintf("http://%s.%s-peers.%s.svc:2381", podName(ordinal), release, namespace)
	if _, err := output(exec.Command(i.quorate, "probe", host)); err != nil {
		return nil, err
	}
	text, err := i.command(ordinal, "member", "list", "-w", "json")
	if err != nil {
		return nil, err
	}
	var list struct {
		Header struct {
			ClusterID uint64 `json:"cluster_id"`
		}
		Members []struct {
			ID        uint64
			Name      string
			IsLearner bool
		}
	}
	i.check(json.Unmarshal([]byte(text), &list))
	if i.clusterID == 0 {
		i.clusterID = list.Header.ClusterID
	} else if i.clusterID != list.Header.ClusterID {
		i.Fatalf("%s belongs to a second cluster", podName(ordinal))
	}
	ids := map[string]uint64{}
	for _, member := range list.Members {
		if member.Name != "" && !member.IsLearner {
			ids[member.Name] = member.ID
		}
	}
	if len(ids) != size || len(list.Members) != size {
		return nil, fmt.Errorf("%s lists %s", podName(ordinal), text)
	}
	return ids, nil
}

// restarts runs an action, and returns the number of container starts in each pod.
func (i *installation) restarts(action func()) map[string]int {
	var before, after map[string]int
	i.locked(func() { before = maps.Clone(i.starts) })
	action()
	i.locked(func() { after = maps.Clone(i.starts) })
	for name := range before {
		after[name] -= before[name]
	}
	return after
}

// scale changes the size. The pods that stay must not restart, and no request may fail.
func (i *installation) scale(size int) {
	i.Helper()
	from := len(i.ids)
	restarts := i.restarts(func() {
		i.withoutFailures(func() { i.check(i.deploy(size)) })
		i.verify(fmt.Sprintf("scaled from %d to %d", from, size), size)
	})
	for ordinal := range min(from, size) {
		if restarts[podName(ordinal)] != 0 {
			i.Fatalf("%s has restarted", podName(ordinal))
		}
	}
}

// update sets a value in the template of the pods. Each pod must restart once, and no request may fail.
func (i *installation) update(value string) {
	i.Helper()
	size := len(i.ids)
	restarts := i.restarts(func() {
		i.withoutFailures(func() { i.check(i.deploy(size, "--set", value)) })
		i.verify("updated", size)
	})
	for ordinal := range size {
		if count := restarts[podName(ordinal)]; count != 1 {
			i.Fatalf("%s has restarted %d times", podName(ordinal), count)
		}
	}
}

// stop deletes pods, and keeps their successors from starting until `resume`.
func (i *installation) stop(ordinals ...int) {
	uids := map[string]string{}
	for _, ordinal := range ordinals {
		var old pod
		i.locked(func() { i.held[podName(ordinal)] = true })
		i.check(i.call("DELETE", core+"/pods/"+podName(ordinal), "", &old))
		uids[old.Metadata.Name] = old.Metadata.UID
	}
	for name, uid := range uids {
		i.await(func() error {
			var current pod
			err := i.call("GET", core+"/pods/"+name, "", &current)
			if err == nil && current.Metadata.UID == uid {
				return errors.New(name + " still runs")
			}
			return err
		})
	}
}

func (i *installation) resume() { i.locked(func() { clear(i.held) }) }

// loseVolume deletes a claim and its pod, and lets only that pod start again.
func (i *installation) loseVolume(ordinal int) {
	i.check(i.call("DELETE", core+"/persistentvolumeclaims/data-"+podName(ordinal), "", nil))
	i.stop(ordinal)
	i.locked(func() { delete(i.held, podName(ordinal)) })
}

// awaitLog runs an action, and waits until a log has a new line with this text.
func (i *installation) awaitLog(name, text string, action func()) {
	i.Helper()
	before, _ := os.ReadFile(i.logFile(name))
	action()
	i.await(func() error {
		log, _ := os.ReadFile(i.logFile(name))
		if !strings.Contains(string(log[len(before):]), text) {
			return fmt.Errorf("%s has not logged '%s'", name, text)
		}
		return nil
	})
}

// refuses checks that the hook stops an upgrade.
func (i *installation) refuses(reason string, size int, flags ...string) {
	i.Helper()
	i.awaitLog("hook", reason, func() {
		if err := i.deploy(size, flags...); err == nil || !strings.Contains(err.Error(), "pre-upgrade") {
			i.Fatalf("the hook did not stop the upgrade: %v", err)
		}
	})
}

// applyRendered applies the objects of `helm template` that contain one of these lines.
func (i *installation) applyRendered(lines ...string) {
	i.Helper()
	for _, object := range i.render(i.values) {
		hasLine := func(line string) bool { return strings.Contains(object, "\n"+line+"\n") }
		if slices.ContainsFunc(lines, hasLine) {
			i.check(i.apply(object, "&force=true"))
		}
	}
}
