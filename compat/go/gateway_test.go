package compat

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var gatewayDuration = flag.Duration("gateway-duration", 12*time.Second,
	"the minimum time for which TestGatewayStreamsStayOpen keeps its streams open")

const gatewayTTL = 9

// object is a JSON object. Its []byte values are encoded in base64, as the gateway requires.
type object = map[string]any

// gatewayResult has the fields of watch and keep-alive responses that the test reads.
type gatewayResult struct {
	Created bool
	TTL     int64 `json:",string"`
	Events  []struct {
		Kv struct {
			Version int64 `json:",string"`
		}
	}
}

// gatewayStream is the response to one HTTP/1.1 request. It never reconnects.
type gatewayStream struct{ decoder *json.Decoder }

// post sends a request whose connection is closed when ctx ends.
func post(ctx context.Context, m *member, path string, body io.Reader) (gatewayStream, error) {
	request, err := http.NewRequestWithContext(ctx, "POST", "http://"+m.address+path, body)
	if err != nil {
		return gatewayStream{}, err
	}
	// On a reusable connection, etcd does not reply before the request's body has ended.
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return gatewayStream{}, err
	}
	if response.StatusCode != http.StatusOK {
		return gatewayStream{}, fmt.Errorf("%s: %s", path, response.Status)
	}
	return gatewayStream{json.NewDecoder(response.Body)}, nil
}

func (s gatewayStream) next() (*gatewayResult, error) {
	var message struct {
		Result *gatewayResult
		Error  any
	}
	if err := s.decoder.Decode(&message); err != nil {
		return nil, fmt.Errorf("the stream ended: %w", err)
	}
	if message.Result == nil {
		return nil, fmt.Errorf("the stream failed: %v", message.Error)
	}
	return message.Result, nil
}

func (c *cluster) encode(value object) []byte {
	text, err := json.Marshal(value)
	c.check(err)
	return text
}

// watchThroughGateway opens a watch. The returned function expects a version as the next event.
func (c *cluster) watchThroughGateway(m *member, key string) func(version int64) {
	request := c.encode(object{"create_request": object{"key": []byte(key)}})
	stream, err := post(c.ctx, m, "/v3/watch", bytes.NewReader(request))
	c.check(err)
	result, err := stream.next()
	c.check(err)
	equal(c, "created", result.Created, true)
	return func(version int64) {
		c.t.Helper()
		result, err := stream.next()
		c.check(err)
		equal(c, "number of events", len(result.Events), 1)
		equal(c, "version of "+key, result.Events[0].Kv.Version, version)
	}
}

// keepAliveRequest creates a key with a new lease, and returns the request that renews the lease.
func (c *cluster) keepAliveRequest(key string) []byte {
	lease := c.grant(gatewayTTL)
	c.put(key, "", clientv3.WithLease(lease))
	return c.encode(object{"ID": fmt.Sprint(lease)})
}

// renewInOneRequest returns a function that renews a lease, always in the same HTTP request.
func (c *cluster) renewInOneRequest(m *member) func() error {
	request := c.keepAliveRequest("lease/stream")
	reader, writer := io.Pipe()
	context.AfterFunc(c.ctx, func() { writer.Close() })
	body := io.MultiReader(bytes.NewReader(request), reader)
	stream, err := post(c.ctx, m, "/v3/lease/keepalive", body)
	c.check(err)
	c.check(checkRenewal(stream.next()))
	return func() error {
		// If the connection is closed, the write blocks and the read reports the error.
		go writer.Write(request)
		return checkRenewal(stream.next())
	}
}

// renewInSeparateRequests returns a function that renews a lease as Patroni does.
func (c *cluster) renewInSeparateRequests(m *member) func() error {
	request := c.keepAliveRequest("lease/separate")
	return func() error {
		ctx, cancel := context.WithCancel(c.ctx)
		defer cancel()
		stream, err := post(ctx, m, "/v3/lease/keepalive", bytes.NewReader(request))
		if err != nil {
			return err
		}
		return checkRenewal(stream.next())
	}
}

func checkRenewal(result *gatewayResult, err error) error {
	if err == nil && result.TTL != gatewayTTL {
		return fmt.Errorf("renewed TTL: got %d, want %d", result.TTL, gatewayTTL)
	}
	return err
}

// TestGatewayStreamsStayOpen keeps streams open at one member, which gains and loses leadership.
// The other members are killed while they lead.
func TestGatewayStreamsStayOpen(t *testing.T) {
	t.Parallel()
	forEachServerSerially(t, *gatewayDuration+90*time.Second, func(t *testing.T, c *cluster) {
		m := c.members[0]
		expectBusy, expectIdle := c.watchThroughGateway(m, "busy"), c.watchThroughGateway(m, "idle")
		stopStream := c.repeat(time.Second, c.renewInOneRequest(m))
		stopSeparate := c.repeat(time.Second, c.renewInSeparateRequests(m))
		var version int64
		writeFor := func(duration time.Duration) {
			for start := time.Now(); time.Since(start) < duration; {
				c.put("busy", "")
				version++
				expectBusy(version)
				time.Sleep(200 * time.Millisecond)
			}
		}
		// A new leader extends all leases, so one term of each round must outlast the TTL.
		term := max(*gatewayDuration/60, (gatewayTTL+2)*time.Second)
		for round, start := 1, time.Now(); time.Since(start) < *gatewayDuration; round++ {
			c.moveLeader(m)
			writeFor(time.Second)
			other := c.members[1+round%2]
			c.moveLeader(other)
			c.kill(other)
			writeFor(time.Second)
			c.startAll()
			writeFor(term)
			equal(c, "keys with leases", c.get("lease/", clientv3.WithPrefix()).Count, 2)
			t.Logf("%v: %d events, %d kills", time.Since(start).Round(time.Second), version, round)
		}
		c.put("idle", "")
		expectIdle(1)
		stopStream()
		stopSeparate()
	})
}
