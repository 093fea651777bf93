package compat

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"path"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var patroniKills = flag.Int("patroni-kills", 0, "the number of kills of each kind in TestPatroni")

const (
	probeInterval = 25 * time.Millisecond
	allFaults     = "all"
)

var errTwoPrimaries = errors.New("two primaries accept writes")

// faults lists the kinds of kills. Each function also restarts what Patroni does not restart.
var faults = []struct {
	name   string
	inject func(m *monitor, primary *host)
}{
	{"Patroni's leader", func(m *monitor, primary *host) {
		primary.crash()
		m.awaitPrimary()
		primary.start()
	}},
	{"PostgreSQL", func(m *monitor, primary *host) {
		signalAll(primary.dataDirectory(), syscall.SIGKILL)
	}},
	{"the store's leader", func(m *monitor, _ *host) {
		c := m.c
		c.kill(c.leader())
		c.leader()
		// The member stays down until a lease that Patroni failed to renew would have expired.
		revision := c.put("idle", "", clientv3.WithLease(c.grant(patroniTTL+1)))
		c.awaitChange("idle", revision)
		c.startAll()
	}},
}

// monitor writes to every PostgreSQL server, regardless of its role in Patroni.
type monitor struct {
	c     *cluster
	hosts []*host
	// mutex guards the following fields, and is held during each probe.
	mutex sync.Mutex
	// primary is nil if no host accepted the last write.
	primary  *host
	probedAt time.Time
	// outage is the time without a primary since the last call of takeOutage.
	outage      time.Duration
	intervalMax time.Duration
}

func (m *monitor) probe() error {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	var primary *host
	for _, h := range m.hosts {
		if !h.acceptsWrite() {
			continue
		}
		// The repeated write distinguishes two primaries from a failover during this probe.
		if primary != nil && primary.acceptsWrite() {
			return fmt.Errorf("%w: %s and %s", errTwoPrimaries, primary.name, h.name)
		}
		primary = h
	}
	interval := time.Since(m.probedAt)
	if primary == nil || primary != m.primary {
		m.outage += interval
	}
	m.primary, m.probedAt, m.intervalMax = primary, time.Now(), max(m.intervalMax, interval)
	return nil
}

func (m *monitor) takeOutage() (outage time.Duration) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	outage, m.outage = m.outage, 0
	return outage
}

// awaitPrimary waits until the monitor has found a primary that still accepts writes.
func (m *monitor) awaitPrimary() (primary *host) {
	m.c.poll("a primary", func(context.Context) bool {
		m.mutex.Lock()
		defer m.mutex.Unlock()
		primary = m.primary
		return primary != nil && primary.acceptsWrite()
	})
	return primary
}

// awaitReplicas waits until all other hosts follow the primary, and returns the primary.
func (m *monitor) awaitReplicas() (primary *host) {
	m.c.poll("two replicas", func(ctx context.Context) bool {
		primary = m.awaitPrimary()
		return primary.hasReplicas(ctx, len(m.hosts)-1)
	})
	return primary
}

// awaitChange waits until a key changes after a revision.
func (c *cluster) awaitChange(key string, revision int64) {
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	response := receive(c, c.client.Watch(ctx, key, clientv3.WithRev(revision+1)))
	c.check(response.Err())
}

// outages lists the time without a primary after each kill, by the name of the fault.
type outages map[string][]time.Duration

func (o outages) median(fault string) float64 {
	sorted := slices.Sorted(slices.Values(o[fault]))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]).Seconds() / 2
}

func measureOutages(c *cluster, result outages) {
	m := &monitor{c: c, hosts: startHosts(c), probedAt: time.Now()}
	stop := c.repeat(probeInterval, m.probe)
	m.awaitReplicas()
	m.takeOutage()
	for round := range *patroniKills {
		// The kills cover Patroni's loop evenly, at the same phases for both stores.
		phase := (float64(round) + 0.5) / float64(*patroniKills)
		for _, fault := range faults {
			// The leader publishes its WAL position in each loop, just after it renews its lease.
			// The first two loops let each Patroni notice that its replica is running.
			for range 3 {
				c.awaitChange("/service/test/status", c.revision())
			}
			time.Sleep(time.Duration(phase * float64(patroniLoopWait*time.Second)))
			fault.inject(m, m.awaitPrimary())
			primary := m.awaitReplicas()
			outage := m.takeOutage()
			c.t.Logf("kill %d of %s: %.2f s without a primary; %s is the primary",
				round+1, fault.name, outage.Seconds(), primary.name)
			result[fault.name] = append(result[fault.name], outage)
			result[allFaults] = append(result[allFaults], outage)
		}
	}
	primary := m.awaitPrimary()
	stop()
	c.t.Logf("no probe found two primaries; the longest interval was %v", m.intervalMax)

	// A promotion without Patroni shows that the monitor can fail.
	replica := m.hosts[(slices.Index(m.hosts, primary)+1)%len(m.hosts)]
	replica.patroni.kill()
	_, err := replica.database.ExecContext(c.ctx, "SELECT pg_promote()")
	c.check(err)
	equal(c, "a second primary is detected", errors.Is(m.probe(), errTwoPrimaries), true)
}

// TestPatroni runs on both stores at the same time, so that the machine's load affects both.
func TestPatroni(t *testing.T) {
	if *patroniKills < 1 {
		t.Skip("this test is slow; enable it with -patroni-kills=1")
	}
	program(t, "QUORATE_TEST_PATRONI")
	t.Parallel()
	results := map[string]outages{"etcd": {}, "quorate": {}}
	t.Cleanup(func() { compareOutages(t, results["etcd"], results["quorate"]) })
	timeout := time.Duration(*patroniKills+1) * 2 * time.Minute
	forEachServerSerially(t, timeout, func(t *testing.T, c *cluster) {
		t.Parallel()
		measureOutages(c, results[path.Base(t.Name())])
	})
}

// compareOutages prints the medians. They depend on the machine, so they do not fail the test.
func compareOutages(t *testing.T, etcd, quorate outages) {
	if t.Failed() || len(etcd) == 0 || len(quorate) == 0 {
		return
	}
	t.Log("median time without a primary; the goal is a ratio of at most 1.1")
	row := func(fault string) {
		base, own, ratio := etcd.median(fault), quorate.median(fault), 1.0
		if own != base {
			ratio = own / base
		}
		t.Logf("%-18s  etcd %6.3f s  quorate %6.3f s  ratio %.2f", fault, base, own, ratio)
	}
	for _, fault := range faults {
		row(fault.name)
	}
	row(allFaults)
}
