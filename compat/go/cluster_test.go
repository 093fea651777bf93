// Package compat runs real etcd clients against etcd and quorate while leaders fail.
//
// Every test has its own cluster. The run against etcd validates the test itself.
package compat

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// cluster is a cluster of three server processes. Only the test's goroutine may kill or start them.
type cluster struct {
	t *testing.T
	// ctx ends at the test's deadline, or when a process or a background task fails.
	ctx     context.Context
	abort   context.CancelCauseFunc
	members []*member
	// client balances its requests over all members.
	client *clientv3.Client
}

type member struct {
	name    string
	address string
	command []string
	// process is nil while the member is down.
	process *process
	// client connects only to this member.
	client *clientv3.Client
}

// forEachServer runs a test as the subtests "etcd" and "quorate", in parallel with other tests.
func forEachServer(t *testing.T, test func(*testing.T, *cluster)) {
	t.Parallel()
	forEachServerSerially(t, 90*time.Second, test)
}

// forEachServerSerially runs the same subtests while no other test runs.
func forEachServerSerially(t *testing.T, timeout time.Duration, test func(*testing.T, *cluster)) {
	t.Run("etcd", func(t *testing.T) {
		etcd := program(t, "QUORATE_TEST_ETCD")
		test(t, startCluster(t, timeout, etcd, "--log-level=error"))
	})
	t.Run("quorate", func(t *testing.T) {
		quorate := program(t, "QUORATE_BINARY")
		test(t, startCluster(t, timeout, quorate, "serve", "--log-level=info"))
	})
}

// newCluster returns a cluster without members.
func newCluster(t *testing.T, timeout time.Duration) *cluster {
	ctx, cancel := context.WithTimeoutCause(t.Context(), timeout,
		fmt.Errorf("the test did not finish within %v", timeout))
	t.Cleanup(cancel)
	c := &cluster{t: t}
	c.ctx, c.abort = context.WithCancelCause(ctx)
	return c
}

func startCluster(t *testing.T, timeout time.Duration, command ...string) *cluster {
	c := newCluster(t, timeout)
	var peers []string
	for _, name := range []string{"m1", "m2", "m3"} {
		m := &member{name: name, address: freeAddress(t)}
		clientURL, peerURL := "http://"+m.address, "http://"+freeAddress(t)
		m.command = append(m.command, command...)
		m.command = append(m.command,
			"--name", name, "--data-dir", filepath.Join(t.TempDir(), name),
			"--listen-client-urls", clientURL, "--advertise-client-urls", clientURL,
			"--listen-peer-urls", peerURL, "--initial-advertise-peer-urls", peerURL,
			"--heartbeat-interval=50", "--election-timeout=500")
		m.client = c.connect(clientv3.Config{Endpoints: []string{m.address}})
		peers = append(peers, name+"="+peerURL)
		c.members = append(c.members, m)
	}
	for _, m := range c.members {
		m.command = append(m.command, "--initial-cluster", strings.Join(peers, ","))
	}
	c.client = c.connect(clientv3.Config{Endpoints: c.endpoints()})
	c.startAll()
	return c
}

func (c *cluster) endpoints() []string {
	var addresses []string
	for _, m := range c.members {
		addresses = append(addresses, m.address)
	}
	return addresses
}

// connect returns a client that reconnects quickly and is closed at the end of the test.
func (c *cluster) connect(config clientv3.Config) *clientv3.Client {
	config.Context, config.Logger = c.ctx, zap.NewNop()
	config.DialOptions = []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: retryDelay, Multiplier: 1, MaxDelay: retryDelay},
		MinConnectTimeout: attemptTimeout,
	})}
	client, err := clientv3.New(config)
	c.check(err)
	c.t.Cleanup(func() { client.Close() })
	return client
}

// startAll starts the members that are down, and waits until all serve linearizable reads.
func (c *cluster) startAll() {
	c.t.Helper()
	for _, m := range c.members {
		if m.process == nil {
			m.process = c.startServer(m.name, m.command...)
		}
	}
	for _, m := range c.members {
		c.do(m.client, clientv3.OpGet("ready"))
	}
}

// kill sends SIGKILL to the members and waits until they have exited.
func (c *cluster) kill(members ...*member) {
	c.t.Helper()
	for _, m := range members {
		c.t.Logf("killing %s", m.name)
		m.process.kill()
		m.process = nil
	}
}

// leader waits until a majority reports the same running member as the leader.
func (c *cluster) leader() (leader *member) {
	c.t.Helper()
	c.poll("a leader", func(ctx context.Context) bool {
		running, votes := map[uint64]*member{}, map[uint64]int{}
		for _, m := range c.members {
			if m.process == nil {
				continue
			}
			if status, err := m.client.Status(ctx, m.address); err == nil {
				running[status.Header.MemberId] = m
				votes[status.Leader]++
			}
		}
		for id, m := range running {
			if votes[id] > len(c.members)/2 {
				leader = m
			}
		}
		return leader != nil
	})
	return leader
}

// failOver kills the leader, waits for its successor, and restarts the killed member.
func (c *cluster) failOver() {
	c.t.Helper()
	c.kill(c.leader())
	c.leader()
	c.startAll()
}

// moveLeader makes a member the leader.
func (c *cluster) moveLeader(m *member) {
	c.t.Helper()
	id := c.do(m.client, clientv3.OpGet("id")).Get().Header.MemberId
	c.poll(m.name+" to lead", func(ctx context.Context) bool {
		leader := c.leader()
		if leader != m {
			// The next attempt checks the outcome.
			leader.client.MoveLeader(ctx, id)
		}
		return leader == m
	})
}

// repeat calls step in the background, with pauses, until the returned function is called.
func (c *cluster) repeat(pause time.Duration, step func() error) (stop func()) {
	running, cancel := context.WithCancel(c.ctx)
	wait := c.background(func() error {
		for ; running.Err() == nil; time.Sleep(pause) {
			if err := step(); err != nil {
				return err
			}
		}
		return nil
	})
	return func() {
		c.t.Helper()
		cancel()
		wait()
	}
}

// background runs a task concurrently, and returns a function that waits for it.
// If the task fails, it aborts every wait of the test.
func (c *cluster) background(task func() error) (wait func()) {
	var group sync.WaitGroup
	group.Go(func() {
		if err := task(); err != nil {
			c.abort(err)
		}
	})
	c.t.Cleanup(group.Wait)
	return func() {
		c.t.Helper()
		group.Wait()
		c.check(c.ctx.Err())
	}
}

// whileLeadersFail calls step repeatedly in each worker, and kills two leaders meanwhile.
//
// Every worker must complete steps before, during and after the downtime of each leader.
// A step that returns a transient error does not count. Any other error fails the test.
func (c *cluster) whileLeadersFail(workers int, step func(worker int) error) {
	c.t.Helper()
	running, stop := context.WithCancel(c.ctx)
	defer stop()
	var waits []func()
	var completions []chan struct{}
	for worker := range workers {
		completed := make(chan struct{}, 1)
		completions = append(completions, completed)
		waits = append(waits, c.background(func() error {
			for running.Err() == nil {
				if err := step(worker); err == nil {
					select {
					case completed <- struct{}{}:
					default:
					}
				} else if !isTransient(err) {
					return fmt.Errorf("worker %d: %w", worker, err)
				}
				// The pause limits the load, so that parallel tests do not cause elections.
				time.Sleep(10 * time.Millisecond)
			}
			return nil
		}))
	}
	awaitProgress := func() {
		for range 5 {
			for _, completed := range completions {
				receive(c, completed)
			}
		}
	}
	for range 2 {
		awaitProgress()
		c.kill(c.leader())
		awaitProgress()
		c.startAll()
	}
	awaitProgress()
	stop()
	for _, wait := range waits {
		wait()
	}
}
