//go:build linux

package controlplane

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"sigs.k8s.io/yaml"
)

// The static pods of a host.
const (
	store     = "etcd"
	apiServer = "kube-apiserver"
)

var (
	storeClients = []string{apiServer, "kube-controller-manager", "kube-scheduler"}
	allPods      = append([]string{store}, storeClients...)
)

// host is a set of namespaces with its own address, name, /etc and /var/lib.
// It replaces a machine and its kubelet, so kubeadm's paths and ports need no change.
type host struct {
	c             *controlPlane
	name, address string
	// directory holds the host's /etc and /var/lib, and the logs of its pods.
	directory string
	// pid is the process that owns the namespaces.
	pid  int
	pods map[string]*runningPod
	// client connects from inside the host.
	client *http.Client
}

type runningPod struct {
	// stop ends the pod with the signal in its argument, which is a stopSignal.
	stop    context.CancelCauseFunc
	stopped sync.WaitGroup
	pid     atomic.Int64
}

type stopSignal syscall.Signal

func (s stopSignal) Error() string { return syscall.Signal(s).String() }

// manifest has the fields of a static pod that the tests use.
type manifest struct {
	Spec struct{ Containers []container }
}

type container struct {
	Command                                     []string
	Env                                         []struct{ Name, Value string }
	StartupProbe, LivenessProbe, ReadinessProbe probe
}

type probe struct{ HTTPGet struct{ Path string } }

// createNetwork creates the bridge that connects the hosts.
func (c *controlPlane) createNetwork() {
	interfaces, err := net.Interfaces()
	c.check(err)
	for _, device := range interfaces {
		if device.Flags&net.FlagUp != 0 && device.Flags&net.FlagLoopback == 0 {
			c.t.Fatal("this network is in use; use 'compat/run suite control-plane'")
		}
	}
	c.run(exec.Command("sh", "-ec", "ip link add name hosts type bridge; ip link set hosts up"))
}

// createHost returns a host without pods.
func (c *controlPlane) createHost(number int) *host {
	h := &host{
		c: c, name: fmt.Sprint("host", number), address: fmt.Sprint("198.51.100.", number),
		pods: map[string]*runningPod{},
	}
	h.directory = filepath.Join(c.directory, h.name)
	transport := &http.Transport{DialContext: h.dial, DisableCompression: true}
	h.client = &http.Client{Transport: transport}
	c.check(os.MkdirAll(h.path("/etc"), 0o755))
	c.check(os.MkdirAll(h.path("/var/lib"), 0o755))
	owner := exec.CommandContext(c.ctx, "unshare", "--net", "--mount", "--uts", "sh", "-ec", `
		mount --bind "$0/etc" /etc; mount --bind "$0/var/lib" /var/lib; hostname "$1"
		echo ready; exec sleep infinity`, h.directory, h.name)
	owner.Stderr = os.Stderr
	output, err := owner.StdoutPipe()
	c.check(err)
	c.check(owner.Start())
	_, err = bufio.NewReader(output).ReadString('\n')
	c.check(err)
	h.pid = owner.Process.Pid
	c.run(exec.Command("sh", "-ec", `ip link add name "$0" type veth peer name eth0 netns "$1"
		ip link set "$0" master hosts up`, h.name, fmt.Sprint(h.pid)))
	h.run("sh", "-ec", `ip link set lo up; ip link set eth0 up; ip address add "$0/24" dev eth0
		ip route add default dev eth0`, h.address)
	return h
}

// path translates a path of the host for the test's own process.
func (h *host) path(path string) string { return filepath.Join(h.directory, path) }

func (h *host) command(ctx context.Context, arguments ...string) *exec.Cmd {
	enter := []string{"--target", fmt.Sprint(h.pid), "--net", "--mount", "--uts", "--"}
	return exec.CommandContext(ctx, "nsenter", append(enter, arguments...)...)
}

// run runs a command that must succeed, and returns its standard output.
func (h *host) run(arguments ...string) []byte {
	h.c.t.Helper()
	return h.c.run(h.command(h.c.ctx, arguments...))
}

func (h *host) dial(ctx context.Context, network, address string) (connection net.Conn, err error) {
	var dialed sync.WaitGroup
	dialed.Go(func() {
		// The thread stays locked, so no other goroutine ever runs in the host's namespace.
		runtime.LockOSThread()
		var namespace *os.File
		if namespace, err = os.Open(fmt.Sprintf("/proc/%d/ns/net", h.pid)); err != nil {
			return
		}
		defer namespace.Close()
		if err = unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err == nil {
			connection, err = new(net.Dialer).DialContext(ctx, network, address)
		}
	})
	dialed.Wait()
	return connection, err
}

func (h *host) readManifest(pod string, result any) error {
	text, err := os.ReadFile(h.path("/etc/kubernetes/manifests/" + pod + ".yaml"))
	return errors.Join(err, yaml.Unmarshal(text, result))
}

// start runs each pod's command once its manifest exists, and restarts it as a kubelet would.
// If the store exits by itself, the test fails.
func (h *host) start(pods ...string) {
	for _, pod := range pods {
		ctx, stop := context.WithCancelCause(h.c.ctx)
		running, image := &runningPod{stop: stop}, h.c.image
		h.pods[pod] = running
		running.stopped.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(pause) {
				var m manifest
				if h.readManifest(pod, &m) != nil || len(m.Spec.Containers) == 0 {
					continue
				}
				container := m.Spec.Containers[0]
				if pod == store {
					container.Command[0] = image
				}
				command, err := h.startContainer(ctx, pod, container)
				if err == nil {
					running.pid.Store(int64(command.Process.Pid))
					err = command.Wait()
				}
				if pod == store && ctx.Err() == nil {
					h.c.abort(fmt.Errorf("the member on %s ended by itself: %v", h.name, err))
				}
			}
		})
	}
}

func (h *host) startContainer(ctx context.Context, pod string, c container) (*exec.Cmd, error) {
	log, err := os.OpenFile(h.path(pod+".log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	command := h.command(ctx, c.Command...)
	command.Stdout, command.Stderr = log, log
	command.Env = []string{"PATH=" + os.Getenv("PATH"), "TOKIO_WORKER_THREADS=" + os.Getenv("TOKIO_WORKER_THREADS")}
	for _, variable := range c.Env {
		command.Env = append(command.Env, variable.Name+"="+variable.Value)
	}
	command.Cancel = func() error {
		if signal, ok := context.Cause(ctx).(stopSignal); ok {
			return command.Process.Signal(syscall.Signal(signal))
		}
		return command.Process.Kill()
	}
	// This is the default grace period of a pod.
	command.WaitDelay = 30 * time.Second
	return command, command.Start()
}

// stop sends a signal to the pods on all given hosts at once, and waits until they have exited.
func stop(hosts []*host, signal syscall.Signal, pods ...string) {
	for _, h := range hosts {
		for _, pod := range pods {
			if running := h.pods[pod]; running != nil {
				running.stop(stopSignal(signal))
				defer running.stopped.Wait()
			}
		}
	}
}

func start(hosts []*host, pods ...string) {
	for _, h := range hosts {
		h.start(pods...)
	}
}

// awaitReady waits until the store passes the probes of its manifest, and the API server is ready.
func (h *host) awaitReady() {
	h.c.t.Helper()
	var m manifest
	h.c.check(h.readManifest(store, &m))
	member := m.Spec.Containers[0]
	for _, p := range []probe{member.StartupProbe, member.LivenessProbe, member.ReadinessProbe} {
		url := "http://127.0.0.1:2381" + p.HTTPGet.Path
		h.c.await(func() error { return h.send("GET", url, nil, nil) })
	}
	h.c.await(func() error { return h.call("GET", "/readyz", nil, nil) })
}

// printLogs prints the end of each pod's log.
func (h *host) printLogs() {
	for _, pod := range allPods {
		text, _ := os.ReadFile(h.path(pod + ".log"))
		lines := strings.Split(string(text), "\n")
		h.c.t.Logf("%s on %s:\n%s", pod, h.name, strings.Join(lines[max(0, len(lines)-30):], "\n"))
	}
}
