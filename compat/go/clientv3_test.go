package compat

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"
)

// writeWhileLeadersFail returns the number of revisions that it wrote.
// Each revision updates "w/count", and then creates or deletes "w/flag".
func writeWhileLeadersFail(c *cluster) (count int) {
	c.whileLeadersFail(1, func(int) error {
		flag := clientv3.OpPut("w/flag", "set")
		if count%2 == 1 {
			flag = clientv3.OpDelete("w/flag")
		}
		update := clientv3.OpPut("w/count", fmt.Sprint(count))
		_, err := c.try(c.client, atVersion("w/count", int64(count), update, flag))
		count++
		return err
	})
	return count
}

func TestWritesSurviveRestart(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		count := writeWhileLeadersFail(c)
		c.kill(c.members...)
		c.startAll()
		equal(c, "version", c.get("w/count").Kvs[0].Version, int64(count))
	})
}

func TestWatchDeliversEveryEventOnce(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		first := c.revision() + 1
		prefix, prevKV := clientv3.WithPrefix(), clientv3.WithPrevKV()
		// Every member has a watch, so each kill forces at least one watch to resume.
		watches := []clientv3.WatchChan{c.watch(c.client, "w/", prefix, prevKV)}
		for _, m := range c.members {
			watches = append(watches, c.watch(m.client, "w/", prefix, prevKV))
		}
		deletions := c.watch(c.client, "w/", prefix, clientv3.WithFilterPut())
		future := c.watch(c.client, "w/count", clientv3.WithRev(first+10))
		count := writeWhileLeadersFail(c)
		replay := c.watch(c.client, "w/", prefix, prevKV, clientv3.WithRev(first))

		for _, watch := range append(watches, replay) {
			state := map[string]*mvccpb.KeyValue{}
			events := c.events(watch, 2*count)
			for i, line := range describe(events) {
				event, update := events[i], fmt.Sprint("PUT w/count=", i/2)
				equal(c, "event", line, []string{update, "PUT w/flag=set", update, "DELETE w/flag="}[i%4])
				equal(c, "revision", event.Kv.ModRevision, first+int64(i/2))
				key := string(event.Kv.Key)
				if !proto.Equal(event.PrevKv, state[key]) {
					t.Fatalf("prev_kv of %s: got %v, want %v", line, event.PrevKv, state[key])
				}
				state[key] = event.Kv
				if event.Type == clientv3.EventTypeDelete {
					delete(state, key)
				}
			}
		}
		for _, line := range describe(c.events(deletions, count/2)) {
			equal(c, "filtered event", line, "DELETE w/flag=")
		}
		equal(c, "first revision", c.events(future, count-10)[0].Kv.ModRevision, first+10)
	})
}

func TestWatchReportsCompaction(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		c.put("key", "1")
		compacted := c.put("key", "2")
		c.put("key", "3")
		c.compact(compacted)
		c.failOver()
		for _, m := range c.members {
			response := receive(c, m.client.Watch(c.ctx, "key", clientv3.WithRev(compacted-1)))
			equal(c, "error", response.Err(), rpctypes.ErrCompacted)
			equal(c, "compact_revision", response.CompactRevision, compacted)
			resumed := c.watch(m.client, "key", clientv3.WithRev(compacted))
			equal(c, "events", describe(c.events(resumed, 2)), []string{"PUT key=2", "PUT key=3"})
		}
	})
}

func TestWatchProgressFollowsEvents(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		delivered := c.revision()
		client := c.leader().client
		watch := c.watch(client, "w/count")
		// A server may ignore a request while the watch is behind, so Kubernetes also repeats it.
		c.background(func() error {
			for c.ctx.Err() == nil {
				if err := client.RequestProgress(c.ctx); err != nil {
					return err
				}
				time.Sleep(20 * time.Millisecond)
			}
			return nil
		})
		lastEvent := delivered + int64(writeWhileLeadersFail(c))
		last := c.put("unwatched", "")
		for progress := int64(0); progress < last; {
			response := receive(c, watch)
			c.check(response.Err())
			for _, event := range response.Events {
				delivered++
				equal(c, "revision", event.Kv.ModRevision, delivered)
			}
			if response.IsProgressNotify() {
				// A client resumes from a notification. A higher revision would skip events, and a
				// lower one would repeat them.
				progress = response.Header.Revision
				equal(c, "progress", min(progress, lastEvent), delivered)
			}
		}
	})
}

func TestWatchFragmentsLargeRevision(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		const keys = 8
		value := strings.Repeat("x", 512<<10)
		for i := range keys {
			c.put(fmt.Sprint("large/", i), value)
		}
		// The deletion has 4 MiB of previous values, which this client accepts only in fragments.
		client := c.connect(clientv3.Config{
			Endpoints: c.endpoints(), MaxCallSendMsgSize: 1 << 20, MaxCallRecvMsgSize: 3 << 20,
		})
		watch := c.watch(client, "large/", clientv3.WithPrefix(), clientv3.WithPrevKV(),
			clientv3.WithFragment(), clientv3.WithRev(c.revision()+1))
		c.failOver()
		c.do(c.client, clientv3.OpDelete("large/", clientv3.WithPrefix()))
		for i, event := range c.events(watch, keys) {
			equal(c, "key", string(event.Kv.Key), fmt.Sprint("large/", i))
			equal(c, "prev_kv is intact", string(event.PrevKv.GetValue()) == value, true)
		}
	})
}

func TestWatchRequiresLeader(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		leader := slices.Index(c.members, c.leader())
		survivor := c.members[(leader+1)%3].client
		ctx := clientv3.WithRequireLeader(c.ctx)
		strict := survivor.Watch(ctx, "key", clientv3.WithCreatedNotify())
		equal(c, "created", receive(c, strict).Created, true)
		plain := c.watch(survivor, "key")

		c.kill(c.members[(leader+2)%3], c.members[leader])
		response := receive(c, strict)
		equal(c, "error of a running watch", response.Err(), rpctypes.ErrNoLeader)
		response = receive(c, survivor.Watch(ctx, "key"))
		equal(c, "error of a new watch", response.Err(), rpctypes.ErrNoLeader)

		c.startAll()
		c.put("key", "1")
		equal(c, "events", describe(c.events(plain, 1)), []string{"PUT key=1"})
	})
}

func (c *cluster) timeToLive(m *member, lease clientv3.LeaseID) *clientv3.LeaseTimeToLiveResponse {
	c.t.Helper()
	return must(c, func(ctx context.Context) (*clientv3.LeaseTimeToLiveResponse, error) {
		return m.client.TimeToLive(ctx, lease, clientv3.WithAttachedKeys())
	})
}

func TestLeaseExpiresUnlessRenewed(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		const ttl = 8
		renewed := c.grant(ttl)
		renewals, err := c.client.KeepAlive(c.ctx, renewed)
		c.check(err)
		c.put("lease/renewed", "", clientv3.WithLease(renewed))
		c.failOver()

		// This lease is younger and longer, so the first one can outlive it only by renewals.
		granted := time.Now()
		abandoned := c.grant(ttl + 1)
		c.put("lease/b", "", clientv3.WithLease(abandoned))
		revision := c.put("lease/a", "", clientv3.WithLease(abandoned))
		watch := c.watch(c.client, "lease/", clientv3.WithPrefix(), clientv3.WithRev(revision+1))
		c.failOver()

		events := c.events(watch, 2)
		if age := time.Since(granted); age < (ttl+1)*time.Second {
			t.Fatalf("a lease of %d s expired after %v", ttl+1, age)
		}
		equal(c, "events", describe(events), []string{"DELETE lease/a=", "DELETE lease/b="})
		equal(c, "revision of the expiry", events[1].Kv.ModRevision, revision+1)
		// The last of these responses arrives after the expiry.
		for range len(renewals) + 1 {
			equal(c, "renewed TTL", receive(c, renewals).TTL, ttl)
		}
		equal(c, "keys of the renewed lease", c.get("lease/renewed").Count, 1)
	})
}

func TestLeaseIsServedByEveryMember(t *testing.T) {
	forEachServer(t, func(t *testing.T, c *cluster) {
		lease := c.grant(longTTL)
		for _, key := range []string{"a", "b", "detached"} {
			c.put(key, "", clientv3.WithLease(lease))
		}
		c.put("detached", "")
		renew := func(m *member) error {
			_, err := retry(c, func(ctx context.Context) (any, error) {
				return m.client.KeepAliveOnce(ctx, lease)
			})
			return err
		}
		c.kill(c.members...)
		c.startAll()
		for _, m := range c.members {
			c.check(renew(m))
			response := c.timeToLive(m, lease)
			equal(c, "granted TTL", response.GrantedTTL, longTTL)
			if response.TTL < longTTL-60 || response.TTL > longTTL+1 {
				t.Fatalf("a renewed lease of %d s has %d s left", longTTL, response.TTL)
			}
			slices.SortFunc(response.Keys, slices.Compare)
			equal(c, "keys", fmt.Sprintf("%s", response.Keys), "[a b]")
			leases := must(c, m.client.Leases).Leases
			equal(c, "lease is listed", slices.Contains(leases, clientv3.LeaseStatus{ID: lease}), true)
		}
		c.check(c.revoke(lease))
		c.failOver()
		equal(c, "remaining keys", c.get("", clientv3.WithPrefix()).Count, 1)
		for _, m := range c.members {
			equal(c, "TTL after the revocation", c.timeToLive(m, lease).TTL, -1)
			equal(c, "renewal after the revocation", renew(m), rpctypes.ErrLeaseNotFound)
		}
	})
}
