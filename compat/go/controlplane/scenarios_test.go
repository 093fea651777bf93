//go:build linux

// Package controlplane runs Kubernetes on kubeadm's own manifests and certificates.
//
// Each test builds a control plane, and each of its subtests is one scenario.
// The scenarios follow docs/operating/from-etcd.md#kubernetes.
package controlplane

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// underTest is the server under test. The runner of the suites puts it on the PATH with this name.
const underTest = "etcd"

const dataDirectory = "/var/lib/etcd"

// quorate returns the path of quorate. If etcd is under test, it skips the scenario.
func quorate(t *testing.T) string {
	path := program(t, "QUORATE_BINARY")
	if path == os.Getenv("QUORATE_TEST_ETCD") {
		t.Skip("only quorate can do this")
	}
	return path
}

func TestFailures(t *testing.T) {
	c := build(t, underTest, 3)
	c.scenario("None", func() {})
	c.scenario("Leader", func() {
		leader := c.leader()
		stop([]*host{leader}, syscall.SIGKILL, allPods...)
		isLeader := func(h *host) bool { return h == leader }
		c.awaitWrites(slices.DeleteFunc(slices.Clone(c.hosts), isLeader))
		leader.start(allPods...)
	})
	c.scenario("RollingRestart", func() {
		for _, h := range c.hosts {
			stop([]*host{h}, syscall.SIGTERM, store)
			h.start(store)
			c.awaitWrites(c.hosts)
		}
	})
	c.scenario("AllProcesses", func() {
		stop(c.hosts, syscall.SIGKILL, allPods...)
		start(c.hosts, allPods...)
	})
	// The first manifest lists only its own member, so it also describes a new, empty cluster.
	c.scenario("FirstDisk", func() {
		quorate(c.t)
		first := c.hosts[0]
		stop(c.hosts[:1], syscall.SIGKILL, store)
		c.check(os.RemoveAll(first.path(dataDirectory)))
		c.awaitWrites(c.hosts[1:])
		first.start(store)
		c.verify()
		// The first member has regained its vote if it forms a majority with one other member.
		stop(c.hosts[2:], syscall.SIGKILL, store)
		c.awaitWrites(c.hosts[:2])
		start(c.hosts[2:], store)
	})
	// The guide recommends this change, in case the first member starts without its peers.
	c.scenario("FirstDiskWithoutPeers", func() {
		quorate(c.t)
		first := c.hosts[0]
		stop(c.hosts, syscall.SIGKILL, store)
		c.check(os.RemoveAll(first.path(dataDirectory)))
		edit := `s|^( *- --initial-cluster)=.*|\1=` + c.members() + `\n\1-state=existing|`
		first.run("sed", "-i", "-E", edit, "/etc/kubernetes/manifests/etcd.yaml")
		first.start(store)
		get := slices.Concat([]string{"etcdctl", "get", "key", "--command-timeout=4s"}, credentials)
		if _, err := output(first.command(c.ctx, get...)); err == nil {
			c.t.Fatal("the first member serves an empty store")
		}
		start(c.hosts[1:], store)
	})
	c.scenario("ReplacedHost", c.replaceFirstHost)
}

// replaceFirstHost removes a host that has failed for good, and joins a new one.
func (c *controlPlane) replaceFirstHost() {
	lost, survivor := c.hosts[0], c.hosts[1]
	stop(c.hosts[:1], syscall.SIGKILL, allPods...)
	c.hosts = c.hosts[1:]
	c.await(func() error {
		var list struct {
			Members []struct {
				ID   uint64
				Name string
			}
		}
		survivor.etcdctl(&list, "member", "list")
		for _, member := range list.Members {
			if member.Name == lost.name {
				remove := []string{"etcdctl", "member", "remove", fmt.Sprintf("%x", member.ID)}
				_, err := output(survivor.command(c.ctx, append(remove, credentials...)...))
				return err
			}
		}
		return nil
	})
	c.join(4)
}

func TestRestore(t *testing.T) {
	c := build(t, underTest, 3)
	c.scenario("etcdutl", func() {
		c.restoreEarlierState("etcdctl", allPods, func(file string) {
			c.restore("etcdutl", file, "--bump-revision=1000000000", "--mark-compacted")
		})
	})
	// The API servers keep running, so the bumped revision must make them reload their caches.
	c.scenario("quorate", func() {
		c.restoreEarlierState(quorate(c.t), []string{store}, func(file string) {
			c.restore(quorate(c.t), file)
		})
	})
}

// restoreEarlierState saves a snapshot, writes more, and restores it while the pods are down.
func (c *controlPlane) restoreEarlierState(client string, pods []string, restore func(string)) {
	saved := c.acknowledgedSoFar()
	file := c.save(client)
	c.stopWriters()
	c.acknowledged = map[string]string{}
	c.awaitWrites(c.hosts)
	later := c.acknowledged
	stop(c.hosts, syscall.SIGKILL, pods...)
	restore(file)
	c.acknowledged = saved
	start(c.hosts, pods...)
	c.startWriters()
	want := slices.Sorted(maps.Keys(later))
	for _, h := range c.hosts {
		cached, stored := h.missing(later)
		if !slices.Equal(cached, want) || !slices.Equal(stored, want) {
			c.t.Fatalf("%s must lack %v, but lacks %v and %v", h.name, want, cached, stored)
		}
	}
}

// save saves a snapshot of the leader, in a file that all hosts can read.
func (c *controlPlane) save(client string) string {
	file := filepath.Join(c.t.TempDir(), "snapshot")
	c.leader().run(slices.Concat([]string{client, "snapshot", "save", file}, credentials)...)
	return file
}

// members returns an --initial-cluster with all hosts.
func (c *controlPlane) members() string {
	var members []string
	for _, h := range c.hosts {
		members = append(members, h.name+"=https://"+h.address+":2380")
	}
	return strings.Join(members, ",")
}

// restore replaces the data directory of each host. The manifests stay unchanged.
func (c *controlPlane) restore(tool, file string, flags ...string) {
	for _, h := range c.hosts {
		c.check(os.RemoveAll(h.path(dataDirectory)))
		h.run(append([]string{tool, "snapshot", "restore", file, "--data-dir", dataDirectory,
			"--name", h.name, "--initial-advertise-peer-urls", "https://" + h.address + ":2380",
			"--initial-cluster", c.members()}, flags...)...)
	}
}

func TestMove(t *testing.T) {
	etcd := program(t, "QUORATE_TEST_ETCD")
	c := build(t, etcd, 3)
	move := func(image string) {
		stop(c.hosts, syscall.SIGKILL, storeClients...)
		file := c.save("etcdctl")
		stop(c.hosts, syscall.SIGTERM, store)
		c.restore("etcdutl", file)
		c.image = image
		start(c.hosts, allPods...)
	}
	c.scenario("Check", func() {
		for _, h := range c.hosts {
			check := []string{quorate(c.t), "migrate", "check", "--memory-limit=2GiB",
				fmt.Sprint("--pid=", h.pods[store].pid.Load())}
			c.t.Logf("%s", h.run(append(check, credentials...)...))
		}
	})
	c.scenario("FromEtcd", func() { move(underTest) })
	c.scenario("BackToEtcd", func() { move(etcd) })
}

func TestOneHost(t *testing.T) {
	c := build(t, program(t, "QUORATE_TEST_ETCD"), 1)
	c.scenario("ChangedImage", func() {
		stop(c.hosts, syscall.SIGTERM, store)
		c.image = underTest
		start(c.hosts, store)
	})
	// Kubernetes' documentation gives the restore neither a name nor a URL.
	c.scenario("RestoreWithoutFlags", func() {
		quorate(c.t)
		c.image = underTest
		c.restoreEarlierState("etcdctl", allPods, func(file string) {
			c.check(os.RemoveAll(c.hosts[0].path(dataDirectory)))
			c.hosts[0].run("etcdutl", "--data-dir", dataDirectory, "snapshot", "restore", file)
		})
	})
	c.scenario("Join", func() { c.join(2) })
}

// TestLargeSecrets restarts API servers that each load all Secrets with a single request.
func TestLargeSecrets(t *testing.T) {
	const path, count, size = "/api/v1/namespaces/default/secrets", 334, 900_000
	value := func(number int) []byte {
		value := make([]byte, size)
		rand.NewChaCha8([32]byte{byte(number), byte(number >> 8)}).Read(value)
		return value
	}
	c := build(t, underTest, 3)
	c.scenario("Restart", func() {
		for number := range count {
			c.hosts[number%len(c.hosts)].create(path, object{
				"metadata": object{"name": fmt.Sprintf("secret-%03d", number)},
				"data":     object{"value": value(number)},
			})
		}
		stop(c.hosts, syscall.SIGKILL, apiServer)
		start(c.hosts, apiServer)
		for _, h := range c.hosts {
			h.awaitReady()
		}
		var list struct {
			Items []struct{ Data struct{ Value []byte } }
		}
		c.check(c.hosts[0].call("GET", path+"?limit=500&timeout=5m", nil, &list))
		if len(list.Items) != count {
			c.t.Fatalf("the list has %d Secrets instead of %d", len(list.Items), count)
		}
		for number, secret := range list.Items {
			if !bytes.Equal(secret.Data.Value, value(number)) {
				c.t.Fatalf("Secret %d has changed", number)
			}
		}
	})
}
