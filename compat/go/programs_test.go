package compat

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// etcdctl starts etcdctl with all members as its endpoints.
//
// etcdctl does not retry writes. The tests therefore kill leaders only while it waits or streams.
func (c *cluster) etcdctl(arguments ...string) *process {
	c.t.Helper()
	command := []string{program(c.t, "QUORATE_TEST_ETCDCTL"), "--dial-timeout=20s",
		"--command-timeout=20s", "--endpoints", strings.Join(c.endpoints(), ",")}
	return c.start("etcdctl "+strings.Join(arguments, " "), append(command, arguments...)...)
}

// expect matches one line of output with each regular expression, and returns the last line.
func (c *cluster) expect(p *process, patterns ...string) (line string) {
	c.t.Helper()
	for _, pattern := range patterns {
		line = receive(c, p.lines)
		if !regexp.MustCompile("^" + pattern + "$").MatchString(line) {
			c.t.Fatalf("output: got %q, want %q", line, pattern)
		}
	}
	return line
}

// interrupt sends SIGINT and expects a successful exit.
func (c *cluster) interrupt(p *process) {
	c.t.Helper()
	c.check(p.command.Process.Signal(os.Interrupt))
	equal(c, "exit code", p.wait(), 0)
}

// awaitWaiter waits until a second key exists under a prefix and every member has applied it.
func (c *cluster) awaitWaiter(prefix string) {
	c.t.Helper()
	for _, m := range c.members {
		c.events(c.watch(m.client, prefix, clientv3.WithPrefix(), clientv3.WithRev(1)), 2)
	}
}

func TestEtcdctlWatchAndTxn(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		watch := c.etcdctl("watch", "--prefix", "--prev-kv", "--rev=1", "k")
		c.expect(c.etcdctl("put", "key", "old"), "OK")
		c.expect(watch, "PUT", "key", "old")
		for _, output := range [][]string{{"SUCCESS", "", "OK"}, {"FAILURE", "", "key", "new"}} {
			c.failOver()
			txn := c.etcdctl("txn")
			fmt.Fprint(txn.stdin, "value(\"key\") = \"old\"\n\nput key new\n\nget key\n\n")
			c.expect(txn, output...)
		}
		c.expect(c.etcdctl("del", "key"), "1")
		c.expect(watch, "PUT", "key", "old", "key", "new", "DELETE", "key", "new", "key", "")
	})
}

func TestEtcdctlLease(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		granted := c.expect(c.etcdctl("lease", "grant", "9"), `lease \w+ granted with TTL\(9s\)`)
		id := strings.Fields(granted)[1]
		renewed := "lease " + id + ` keepalived with TTL\(9\)`
		keepAlive := c.etcdctl("lease", "keep-alive", id)
		c.expect(keepAlive, renewed)
		c.expect(c.etcdctl("put", "--lease", id, "key", "value"), "OK")
		c.failOver()
		// The last of these lines is printed after the failover.
		for range len(keepAlive.lines) + 1 {
			c.expect(keepAlive, renewed)
		}
		c.expect(c.etcdctl("lease", "timetolive", "--keys", id),
			"lease "+id+` granted with TTL\(9s\), remaining\(\d+s\), attached keys\(\[key\]\)`)
		c.expect(c.etcdctl("lease", "list"), "found 1 leases", id)
		c.expect(c.etcdctl("lease", "revoke", id), "lease "+id+" revoked")
		equal(c, "keys after the revocation", c.get("key").Count, 0)
		var last string
		for last = range keepAlive.lines {
		}
		equal(c, "last line", last, "lease "+id+" expired or revoked.")
	})
}

func TestEtcdctlLock(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		owner := c.etcdctl("lock", "--ttl=600", "lock")
		c.expect(owner, `lock/\w+`)
		waiter := c.etcdctl("lock", "--ttl=600", "lock", "printenv", "ETCD_LOCK_KEY", "ETCD_LOCK_REV")
		c.awaitWaiter("lock/")
		c.failOver()
		equal(c, "lines from the waiter", len(waiter.lines), 0)
		c.interrupt(owner)
		c.expect(waiter, `lock/\w+`, `\d+`)
		equal(c, "exit code", waiter.wait(), 0)
		equal(c, "remaining keys", c.get("lock/", clientv3.WithPrefix()).Count, 0)
	})
}

func TestEtcdctlElect(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		observer := c.etcdctl("elect", "--listen", "election")
		first := c.etcdctl("elect", "election", "first")
		c.expect(first, `election/\w+`, "first")
		c.expect(observer, `election/\w+`, "first")
		second := c.etcdctl("elect", "election", "second")
		c.awaitWaiter("election/")
		c.failOver()
		equal(c, "lines from the second candidate", len(second.lines), 0)
		c.interrupt(first)
		c.expect(second, `election/\w+`, "second")
		c.expect(observer, `election/\w+`, "second")
	})
}

func TestPythonEtcd3(t *testing.T) {
	checkClient(t, program(t, "QUORATE_TEST_PYTHON_ETCD3"), "../python/check_etcd3.py")
}

func TestPythonEtcd3gw(t *testing.T) {
	checkClient(t, program(t, "QUORATE_TEST_PYTHON_ETCD3"), "../python/check_etcd3gw.py")
}

func TestJavaJetcd(t *testing.T) {
	// The options reduce the processor time of a short run.
	checkClient(t, "java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC",
		"-cp", program(t, "QUORATE_TEST_JARS")+"/*", "../java/CheckJetcd.java")
}

func TestNodeEtcd3(t *testing.T) {
	modules := program(t, "QUORATE_TEST_NODE_MODULES")
	checkClient(t, "env", "NODE_PATH="+modules, "node", "../node/check_etcd3.js")
}

func TestRustEtcdClient(t *testing.T) {
	checkClient(t, program(t, "QUORATE_TEST_RUST_CLIENT"))
}

// checkClient runs a program with the endpoints as its last argument, and fails over on request.
//
// If the program prints "fail over", the leader is killed and restarted. The reply is "done".
// If it prints "fail over ADDRESS", the reply is the result of failOverWhileWriting.
func checkClient(t *testing.T, command ...string) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		// etcd3 connects to the first endpoint, so the first failover breaks its connection.
		endpoints, leader := c.endpoints(), slices.Index(c.members, c.leader())
		endpoints[0], endpoints[leader] = endpoints[leader], endpoints[0]
		script := c.start("client", append(slices.Clone(command), strings.Join(endpoints, ","))...)
		for request := range script.lines {
			if address, ok := strings.CutPrefix(request, "fail over "); ok {
				m := c.members[slices.Index(c.endpoints(), address)]
				fmt.Fprintln(script.stdin, c.failOverWhileWriting(m))
				continue
			}
			equal(c, "request", request, "fail over")
			c.failOver()
			fmt.Fprintln(script.stdin, "done")
		}
		equal(c, "exit code", script.wait(), 0)
	})
}

// failOverWhileWriting makes a member the leader, kills it and restarts it.
// It writes the key "counter" after each step, and returns the last version of that key.
func (c *cluster) failOverWhileWriting(m *member) int64 {
	c.t.Helper()
	write := func() {
		for range 5 {
			c.put("counter", "")
		}
	}
	c.moveLeader(m)
	write()
	c.kill(m)
	c.leader()
	write()
	c.startAll()
	write()
	return c.get("counter").Kvs[0].Version
}
