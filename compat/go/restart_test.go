package compat

import (
	"context"
	"flag"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var (
	restartRate   = flag.Int("restart-rate", 200, "the puts per second during rolling restarts")
	restartRounds = flag.Int("restart-rounds", 1, "the number of rolling restarts")
)

// pendingPutsMax limits the unanswered puts, so that a slow machine only lowers the rate.
const pendingPutsMax = 500

// TestRollingRestartFailsNoPut restarts each member as a follower and as the leader.
func TestRollingRestartFailsNoPut(t *testing.T) {
	t.Run("quorate", func(t *testing.T) {
		timeout := time.Duration(*restartRounds) * 3 * time.Minute
		c := startCluster(t, timeout, program(t, "QUORATE_BINARY"), "serve", "--log-level=info")
		plain, err := clientv3.New(clientv3.Config{Endpoints: c.endpoints(), Logger: zap.NewNop()})
		c.check(err)
		defer plain.Close()

		// The second client reconnects sooner, so it also reaches members that are still starting.
		var acknowledged atomic.Int64
		begun, stop := time.Now(), c.putSteadily(&acknowledged, plain, c.client)
		for range *restartRounds {
			for _, m := range c.members {
				for _, leader := range []*member{m, c.other(m)} {
					c.moveLeader(leader)
					enough := acknowledged.Load() + int64(*restartRate/2)
					c.poll("puts", func(context.Context) bool { return acknowledged.Load() > enough })
					equal(c, "exit code of "+m.name, m.process.terminate(), 0)
					m.process = nil
					c.startAll()
				}
			}
		}
		stop()
		puts := acknowledged.Load()
		t.Logf("%d puts, %.0f per second", puts, float64(puts)/time.Since(begun).Seconds())
		equal(c, "applied puts", c.get("key").Kvs[0].Version, puts)
	})
}

// other returns a member that is not m.
func (c *cluster) other(m *member) *member {
	if m == c.members[0] {
		return c.members[1]
	}
	return c.members[0]
}

// putSteadily sends puts at a fixed rate, until the returned function is called.
// It repeats no put, and any error fails the test.
func (c *cluster) putSteadily(acknowledged *atomic.Int64, clients ...*clientv3.Client) (stop func()) {
	var pending sync.WaitGroup
	slots, begun, sent := make(chan struct{}, pendingPutsMax), time.Now(), 0
	stopSending := c.repeat(time.Millisecond, func() error {
		for due := int(time.Since(begun).Seconds() * float64(*restartRate)); sent < due; sent++ {
			client := clients[sent%len(clients)]
			slots <- struct{}{}
			pending.Go(func() {
				defer func() { <-slots }()
				if _, err := client.Put(c.ctx, "key", "value"); err != nil {
					c.abort(fmt.Errorf("a put failed: %w", err))
					return
				}
				acknowledged.Add(1)
			})
		}
		return nil
	})
	return func() {
		c.t.Helper()
		stopSending()
		pending.Wait()
		c.check(c.ctx.Err())
	}
}
