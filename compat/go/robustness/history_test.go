// Package robustness runs the traffic, faults and checkers of etcd's robustness suite against any
// program. It replaces only the suite's driver, which needs failpoints and reads etcd's WAL.
// `compat/run suite robustness` runs it.
package robustness

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/pkg/v3/proxy"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/failpoint"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/scenarios"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

// searchLimit bounds each search for a linearization. A search that exceeds it fails the test.
const searchLimit = 90 * time.Second

func TestMain(m *testing.M) {
	e2e.InitFlags()
	os.Exit(m.Run())
}

// A history has all calls and watch responses of one run.
type history struct {
	reports []report.ClientReport
	config  validate.Config
	// installed is the number of members that installed a snapshot.
	installed int
}

// explore injects a fault into a random scenario, and checks the history.
func explore(t *testing.T, f failpoint.Failpoint, suits func(scenarios.TestScenario) bool) {
	verify(t, record(t, pickScenario(t, suits), f))
}

func pickScenario(t *testing.T, suits func(scenarios.TestScenario) bool) scenarios.TestScenario {
	all := append(scenarios.Exploratory(t), scenarios.Regression(t)...)
	all = slices.DeleteFunc(all, func(s scenarios.TestScenario) bool { return !suits(s) })
	s := all[rand.Intn(len(all))]
	if s.Cluster.ServerConfig.SnapshotCount <= 100 {
		checkpointOften(&s)
	}
	return s
}

// checkpointOften is the counterpart of a small --snapshot-count.
func checkpointOften(s *scenarios.TestScenario) {
	s.Cluster.EnvVars = map[string]string{
		"QUORATE_SNAPSHOT_LOG_BYTES":      "4096",
		"QUORATE_SNAPSHOT_TRAILING_BYTES": "0",
	}
}

// record starts a cluster, and runs the traffic, one watcher for each member, and the fault.
func record(t *testing.T, s scenarios.TestScenario, f failpoint.Failpoint) history {
	t.Logf("scenario %s, election timeout %d ms", s.Name, s.Cluster.ServerConfig.ElectionMs)
	lg := zaptest.NewLogger(t)
	s.Cluster.Logger, s.Cluster.GoFailEnabled = lg, false
	// A low request rate shows a busy machine, and is no violation.
	rate := *s.Profile.KeyValue
	rate.MinimalQPS = 0
	s.Profile.KeyValue = &rate
	c, err := e2e.NewEtcdProcessCluster(t.Context(), t, e2e.WithConfig(&s.Cluster))
	require.NoError(t, err)
	defer kill(t.Context(), c.Procs...)
	for _, member := range c.Procs {
		go drainErrors(t.Context(), member.PeerProxy())
	}

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	base, ids := time.Now(), identity.NewIDProvider()
	writers, watchers := client.NewSet(ids, base), client.NewSet(ids, base)
	defer writers.Close()
	defer watchers.Close()
	injected, last := make(chan report.FailpointInjection, 1), make(chan int64, 1)
	var group sync.WaitGroup
	group.Go(func() {
		defer close(injected)
		ctx, cancel := context.WithTimeout(ctx, 90*time.Second)
		defer cancel()
		time.Sleep(time.Duration(800+rand.Intn(400)) * time.Millisecond)
		awaitRevision(ctx, t, c, 2)
		start := time.Since(base)
		_, err := f.Inject(ctx, t, lg, c, base, ids)
		require.NoError(t, err, "the fault cannot be injected")
		awaitRevision(ctx, t, c, 2)
		done := report.FailpointInjection{Start: start, End: time.Since(base), Name: f.Name()}
		time.Sleep(time.Second)
		injected <- done
	})
	group.Go(func() {
		defer close(last)
		reports := traffic.SimulateTraffic(ctx, t, lg, c, s.Profile, patient{s.Traffic}, injected, writers)
		last <- report.OperationsMaxRevision(reports)
	})
	watchErr := client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
		Lg: lg, Endpoints: c.EndpointsGRPC(), MaxRevisionChan: last, ClientSet: watchers,
	})
	group.Wait()
	if err := cmp.Or(watchErr, client.CheckEndOfTestHashKV(ctx, c)); err != nil {
		t.Error(err)
	}
	return history{
		reports:   slices.Concat(writers.Reports(), watchers.Reports()),
		config:    validate.Config{ExpectRevisionUnique: s.Traffic.ExpectUniqueRevision()},
		installed: countInstalled(t, c),
	}
}

// drainErrors keeps a proxy alive. It stops accepting once 16 errors are unread, and each attempt
// to reach a killed member causes one.
func drainErrors(ctx context.Context, p proxy.Server) {
	for p != nil {
		select {
		case <-p.Error():
		case <-ctx.Done():
			return
		}
	}
}

func connect(t *testing.T, member e2e.EtcdProcess) *clientv3.Client {
	c, err := clientv3.New(clientv3.Config{Endpoints: member.EndpointsGRPC(), Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

// awaitRevision waits until each member answers a linearizable read with at least this revision.
func awaitRevision(ctx context.Context, t *testing.T, c *cluster, revision int64) {
	for _, member := range c.Procs {
		reader := connect(t, member)
		require.Eventually(t, func() bool {
			ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
			defer cancel()
			reply, err := reader.Get(ctx, "key")
			return err == nil && reply.Header.Revision >= revision
		}, time.Minute, 20*time.Millisecond, "%s does not serve", member.Config().Name)
	}
}

func countInstalled(t *testing.T, c *cluster) (members int) {
	installed := regexp.MustCompile(`(?m)^quorate_snapshots_installed_total [1-9]`)
	for _, url := range c.EndpointsHTTP() {
		response, err := http.Get(url + "/metrics")
		if err != nil {
			t.Error(err)
			continue
		}
		text, _ := io.ReadAll(response.Body)
		response.Body.Close()
		if installed.Match(text) {
			members++
		}
	}
	return members
}

// check returns nil only if all of etcd's checkers ran, and accepted the history.
func check(lg *zap.Logger, h history) error {
	order, err := linearize(h.reports, searchLimit)
	if err != nil {
		return fmt.Errorf("linearization: %w", err)
	}
	reports := order.narrow(h.reports)
	result := validate.ValidateAndReturnVisualize(lg, h.config, reports, order.writes, searchLimit)
	if err := result.Error(); err != nil {
		return err
	}
	if result.Watch.Status != validate.Success || result.Serializable.Status != validate.Success {
		return errors.New("the checks of watches and old revisions were skipped")
	}
	return nil
}

// verify checks a history. If the test fails, it saves the history beside the log.
func verify(t *testing.T, h history) {
	calls, failed, events := 0, 0, 0
	for _, r := range h.reports {
		calls += len(r.KeyValue)
		events += r.WatchEventCount()
		for _, call := range r.KeyValue {
			if call.Output.(model.MaybeEtcdResponse).Error != "" {
				failed++
			}
		}
	}
	t.Logf("history: %d calls, %d failed, %d events, %d snapshots", calls, failed, events, h.installed)
	lg := zaptest.NewLogger(t)
	if err := check(lg, h); err != nil {
		t.Error(err)
	}
	if dir := os.Getenv("RESULTS_DIR"); dir != "" && t.Failed() {
		detail := report.TrafficDetail{ExpectUniqueRevision: h.config.ExpectRevisionUnique}
		saved, err := report.NewTestReport(lg, dir, nil, &detail)
		require.NoError(t, err)
		saved.SetClientReports(h.reports)
		require.NoError(t, saved.SaveEtcdData())
	}
}

// patient restarts etcd's compaction loop. That loop draws a number between its last compaction and
// the revision of the first member. It panics if that member lags, which Raft allows.
type patient struct{ traffic.Traffic }

func (p patient) RunCompactLoop(
	ctx context.Context, c *client.RecordingClient, param traffic.RunCompactLoopParam,
) {
	defer func() {
		if cause := recover(); strings.Contains(fmt.Sprint(cause), "invalid argument to Int63n") {
			p.RunCompactLoop(ctx, c, param)
		} else if cause != nil {
			panic(cause)
		}
	}()
	p.Traffic.RunCompactLoop(ctx, c, param)
}
