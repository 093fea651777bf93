package compat

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// attemptTimeout limits the wait for a request that was forwarded to a dead leader.
	attemptTimeout = 2 * time.Second
	retryDelay     = 50 * time.Millisecond
	// longTTL is a time to live, in seconds, that outlasts every test.
	longTTL = 600
)

// isTransient reports whether the loss of a member explains an error.
// A write that fails with such an error may or may not take effect.
func isTransient(err error) bool {
	code := status.Code(err)
	if known, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		code = known.Code()
	}
	if code == codes.Unknown {
		// The Lock and Election services of etcd preserve the text of an error, but not its code.
		for _, text := range []string{"request timed out", "leader changed", "no leader",
			"raft proposal dropped", "not a primary lessor", "context deadline exceeded"} {
			if strings.Contains(err.Error(), text) {
				return true
			}
		}
	}
	return code == codes.Unavailable || code == codes.DeadlineExceeded
}

// retry repeats an idempotent request after transient errors.
func retry[T any](c *cluster, request func(context.Context) (T, error)) (T, error) {
	for {
		ctx, cancel := context.WithTimeout(c.ctx, attemptTimeout)
		response, err := request(ctx)
		cancel()
		if !isTransient(err) || c.ctx.Err() != nil {
			return response, err
		}
		time.Sleep(retryDelay)
	}
}

// must calls retry, and fails the test on an error.
func must[T any](c *cluster, request func(context.Context) (T, error)) T {
	c.t.Helper()
	response, err := retry(c, request)
	c.check(err)
	return response
}

// receive returns the next value of a channel. If there is none, it fails the test.
func receive[T any](c *cluster, channel <-chan T) (value T) {
	c.t.Helper()
	isOpen := false
	select {
	case value, isOpen = <-channel:
	case <-c.ctx.Done():
	}
	if !isOpen {
		c.check(fmt.Errorf("no further %T arrived", value))
	}
	return value
}

// poll waits for a condition that no event announces.
func (c *cluster) poll(description string, condition func(context.Context) bool) {
	c.t.Helper()
	must(c, func(ctx context.Context) (any, error) {
		if condition(ctx) {
			return nil, nil
		}
		return nil, status.Error(codes.Unavailable, "still waiting for "+description)
	})
}

func (c *cluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(errors.Join(err, context.Cause(c.ctx)))
	}
}

func equal[T any](c *cluster, description string, got, want T) {
	c.t.Helper()
	if !reflect.DeepEqual(got, want) {
		c.check(fmt.Errorf("%s: got %v, want %v", description, got, want))
	}
}

// try executes an idempotent operation with retries.
func (c *cluster) try(kv clientv3.KV, op clientv3.Op) (clientv3.OpResponse, error) {
	return retry(c, func(ctx context.Context) (clientv3.OpResponse, error) { return kv.Do(ctx, op) })
}

// do calls try, and fails the test on an error.
func (c *cluster) do(kv clientv3.KV, op clientv3.Op) clientv3.OpResponse {
	c.t.Helper()
	response, err := c.try(kv, op)
	c.check(err)
	return response
}

func (c *cluster) get(key string, options ...clientv3.OpOption) *clientv3.GetResponse {
	c.t.Helper()
	return c.do(c.client, clientv3.OpGet(key, options...)).Get()
}

// revision returns the current revision of the store.
func (c *cluster) revision() int64 {
	c.t.Helper()
	return c.get("revision").Header.Revision
}

// atVersion guards operations with the version of a key.
// If the operations modify that key, a retry cannot apply them twice.
func atVersion(key string, version int64, ops ...clientv3.Op) clientv3.Op {
	guard := clientv3.Compare(clientv3.Version(key), "=", version)
	return clientv3.OpTxn([]clientv3.Cmp{guard}, ops, nil)
}

// put writes a key exactly once and returns the revision. The key must have no other writer.
func (c *cluster) put(key, value string, options ...clientv3.OpOption) int64 {
	c.t.Helper()
	var version int64
	if kvs := c.get(key).Kvs; len(kvs) > 0 {
		version = kvs[0].Version
	}
	c.do(c.client, atVersion(key, version, clientv3.OpPut(key, value, options...)))
	return c.get(key, clientv3.WithKeysOnly()).Kvs[0].ModRevision
}

// compact compacts the history, and waits until every member has applied the compaction.
func (c *cluster) compact(revision int64) {
	c.t.Helper()
	_, err := retry(c, func(ctx context.Context) (any, error) {
		return c.client.Compact(ctx, revision, clientv3.WithCompactPhysical())
	})
	if !errors.Is(err, rpctypes.ErrCompacted) {
		c.check(err)
	}
	for _, m := range c.members {
		_, err := c.try(m.client, clientv3.OpGet("compacted", clientv3.WithRev(revision-1)))
		equal(c, "read before the compaction", err, rpctypes.ErrCompacted)
	}
}

// grant creates a lease. A retry may leave an additional lease without keys.
func (c *cluster) grant(ttl int64) clientv3.LeaseID {
	c.t.Helper()
	return must(c, func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return c.client.Grant(ctx, ttl)
	}).ID
}

// revoke ensures that a lease has ended.
func (c *cluster) revoke(lease clientv3.LeaseID) error {
	_, err := retry(c, func(ctx context.Context) (any, error) { return c.client.Revoke(ctx, lease) })
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return nil
	}
	return err
}

// watch returns a watch that the server has confirmed.
func (c *cluster) watch(w clientv3.Watcher, key string, options ...clientv3.OpOption) clientv3.WatchChan {
	c.t.Helper()
	watch := w.Watch(c.ctx, key, append(options, clientv3.WithCreatedNotify())...)
	response := receive(c, watch)
	c.check(response.Err())
	equal(c, "created", response.Created, true)
	return watch
}

// events receives exactly count events, and checks that no revision spans two responses.
func (c *cluster) events(watch clientv3.WatchChan, count int) (events []*clientv3.Event) {
	c.t.Helper()
	var revision int64
	for len(events) < count {
		response := receive(c, watch)
		c.check(response.Err())
		for i, event := range response.Events {
			if i == 0 && event.Kv.ModRevision <= revision {
				c.t.Fatalf("a response begins at revision %d, after %d", event.Kv.ModRevision, revision)
			}
			revision = event.Kv.ModRevision
		}
		events = append(events, response.Events...)
	}
	equal(c, "number of events", len(events), count)
	return events
}

// describe formats events as "TYPE key=value".
func describe(events []*clientv3.Event) (lines []string) {
	for _, event := range events {
		lines = append(lines, fmt.Sprintf("%v %s=%s", event.Type, event.Kv.Key, event.Kv.Value))
	}
	return lines
}
