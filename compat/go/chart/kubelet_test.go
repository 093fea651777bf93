//go:build linux

package chart

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"time"
)

// dnsDelay is the time for which the name of a new pod still has its old address, or none.
const dnsDelay = 3 * time.Second

// proxyDelay is the time for which a service still routes to a pod that has left it.
const proxyDelay = time.Second

// restartDelay is the pause before a container starts for the third time, and later. A kubelet
// restarts it at once the first time, and then waits longer than this.
const restartDelay = 2 * time.Second

type metadata struct{ Name, UID, DeletionTimestamp string }

// pod has the fields that the kubelet of the tests implements.
type pod struct {
	Metadata metadata
	Spec     struct {
		Hostname, Subdomain, RestartPolicy string
		TerminationGracePeriodSeconds      int
		Containers                         [1]container
		Volumes                            []struct {
			Name                  string
			PersistentVolumeClaim *struct{ ClaimName string }
			Secret                *struct {
				SecretName string
				Optional   bool
			}
		}
	}
}

type container struct {
	Command []string
	Env     []struct {
		Name, Value string
		ValueFrom   struct {
			FieldRef                      *struct{ FieldPath string }
			ConfigMapKeyRef, SecretKeyRef *reference
		}
	}
	Ports []struct {
		Name          string
		ContainerPort int
	}
	VolumeMounts                                []struct{ Name, MountPath string }
	StartupProbe, LivenessProbe, ReadinessProbe *probe
	Lifecycle                                   struct {
		PreStop struct{ Exec struct{ Command []string } }
	}
}

type reference struct {
	Name, Key string
	Optional  bool
}

type probe struct {
	HTTPGet                                         struct{ Path, Port string }
	PeriodSeconds, TimeoutSeconds, FailureThreshold int
}

// kubelet runs each pod in its own namespaces, with a new address. It enforces neither network
// policies nor security contexts.
type kubelet struct {
	*cluster
	running sync.WaitGroup
	mutex   sync.Mutex
	// hosts has the address of each DNS name.
	hosts map[string]string
	// held has the names of the pods that must not start, like those that no node can run.
	held map[string]bool
	// slow has the names of the pods that get a slow link at their next creation.
	slow map[string]bool
	// starts counts the started containers by the name of their pod.
	starts map[string]int
	// endpoints has the addresses to which the service routes.
	endpoints map[string]bool
	// entries has a function for each pod that creates a command in its container.
	entries map[string]func([]string) *exec.Cmd
}

func startKubelet(c *cluster) *kubelet {
	k := &kubelet{
		cluster: c, hosts: map[string]string{}, held: map[string]bool{}, starts: map[string]int{},
		endpoints: map[string]bool{}, entries: map[string]func([]string) *exec.Cmd{},
		slow: map[string]bool{},
	}
	c.write("etc/nsswitch.conf", []byte("hosts: files\n"))
	c.write("etc/hosts", nil)
	// The folder `image` has the only programs on the PATH of a container. As in the real image,
	// they come from BusyBox if it is installed.
	_, err := output(shell(c.Context(), `cd "$1"; mkdir image; ln -s "$2" image/quorate
		for program in sh sleep; do
			ln -s "$(command -v busybox || command -v $program)" image/$program
		done
		ip link add name pods type bridge; ip address add 198.51.100.1/24 dev pods; ip link set pods up
		mount --bind etc /etc; mount -t tmpfs tmpfs /var/lib`, c.directory, c.quorate))
	c.check(err)
	c.start(c.programs+"/kube-controller-manager", "--kubeconfig="+os.Getenv("KUBECONFIG"),
		"--leader-elect=false", "--secure-port=0", "--controllers=statefulset,job,pvc-protection,garbagecollector")
	k.running.Go(k.watch)
	c.Cleanup(k.running.Wait)
	return k
}

func (k *kubelet) locked(action func()) {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	action()
}

func (k *kubelet) watch() {
	stops := map[string]context.CancelFunc{}
	for ; k.Context().Err() == nil; time.Sleep(pause) {
		var list struct{ Items []pod }
		if k.call("GET", core+"/pods", "", &list) != nil {
			continue
		}
		for _, p := range list.Items {
			if stop := stops[p.Metadata.UID]; stop != nil {
				if p.Metadata.DeletionTimestamp != "" {
					stop()
				}
				continue
			}
			mounts, err := k.schedule(p)
			if err != nil {
				continue
			}
			ctx, stop := context.WithCancel(k.Context())
			stops[p.Metadata.UID] = stop
			number := len(stops) + 1
			k.running.Go(func() {
				if err := k.run(ctx, p, number, mounts); err != nil && k.Context().Err() == nil {
					k.Errorf("pod %s: %v", p.Metadata.Name, err)
				}
				<-ctx.Done()
				k.call("DELETE", core+"/pods/"+p.Metadata.Name,
					`{"gracePeriodSeconds": 0, "preconditions": {"uid": "`+p.Metadata.UID+`"}}`, nil)
			})
		}
	}
}

// schedule binds a pod if its volumes exist. It returns pairs of a directory and its mount point.
func (k *kubelet) schedule(p pod) (mounts []string, err error) {
	k.locked(func() {
		if k.held[p.Metadata.Name] {
			err = errors.New("the pod is held")
		}
	})
	if err != nil {
		return nil, err
	}
	directories := map[string]string{}
	for _, volume := range p.Spec.Volumes {
		directory := "pods/" + p.Metadata.UID + "/" + volume.Name
		if source := volume.PersistentVolumeClaim; source != nil {
			var claim struct{ Metadata metadata }
			err := k.call("GET", core+"/persistentvolumeclaims/"+source.ClaimName, "", &claim)
			if err != nil || claim.Metadata.DeletionTimestamp != "" {
				return nil, errors.New("the claim is missing")
			}
			directory = "claims/" + claim.Metadata.UID
		} else if source := volume.Secret; source != nil {
			files, err := k.secret(source.SecretName)
			if err != nil && !(source.Optional && errors.Is(err, errNotFound)) {
				return nil, err
			}
			for name, content := range files {
				k.write(directory+"/"+name, content)
			}
		}
		directories[volume.Name] = k.path(directory)
	}
	for _, mount := range p.Spec.Containers[0].VolumeMounts {
		mounts = append(mounts, directories[mount.Name], mount.MountPath)
	}
	return mounts, k.call("POST", core+"/pods/"+p.Metadata.Name+"/binding", fmt.Sprintf(
		`{"metadata": {"name": %q, "uid": %q}, "target": {"name": "node"}}`, p.Metadata.Name, p.Metadata.UID), nil)
}

func (c *cluster) secret(name string) (map[string][]byte, error) {
	var secret struct{ Data map[string][]byte }
	err := c.call("GET", core+"/secrets/"+name, "", &secret)
	return secret.Data, err
}

// run creates the namespaces of a pod, and runs its container until ctx ends or a job completes.
func (k *kubelet) run(ctx context.Context, p pod, number int, mounts []string) error {
	address := fmt.Sprint("198.51.100.", number)
	owner := exec.Command("unshare", append([]string{"--net", "--mount", "sh", "-ec", `
		while [ $# != 0 ]; do mkdir -p "$1" "$2"; mount --bind "$1" "$2"; shift 2; done
		echo ready; exec sleep infinity`, "sh"}, mounts...)...)
	owner.Stderr = os.Stderr
	ready, err := owner.StdoutPipe()
	if err = errors.Join(err, owner.Start()); err != nil {
		return err
	}
	defer func() { owner.Process.Kill(); owner.Wait() }()
	_, err = bufio.NewReader(ready).ReadString('\n')
	pid := fmt.Sprint(owner.Process.Pid)
	_, linked := output(shell(k.Context(), `ip link add name "pod$1" type veth peer name eth0 netns "$2"
		ip link set "pod$1" master pods up
		nsenter --target "$2" --net sh -ec "ip link set lo up; ip link set eth0 up; ip address add $3/24 dev eth0"`,
		fmt.Sprint(number), pid, address))
	if err = errors.Join(err, linked); err != nil {
		return err
	}
	if err := k.limitLink(p, number); err != nil {
		return err
	}
	timer := time.AfterFunc(dnsDelay, func() { k.publish(p, address) })
	defer timer.Stop()

	for restarts := 0; ctx.Err() == nil; restarts++ {
		if restarts > 1 {
			time.Sleep(restartDelay)
		}
		variables, err := k.environment(p)
		if err != nil {
			return err
		}
		enter := func(arguments []string) *exec.Cmd {
			command := exec.CommandContext(k.Context(), "nsenter", "--target", pid, "--net", "--mount", "--")
			command.Args = append(command.Args, strings.TrimPrefix(arguments[0], "/bin/"))
			for _, argument := range arguments[1:] {
				command.Args = append(command.Args, expand(argument, variables))
			}
			command.Env = []string{"PATH=" + k.path("image"), "TOKIO_WORKER_THREADS=" + os.Getenv("TOKIO_WORKER_THREADS")}
			for name, value := range variables {
				command.Env = append(command.Env, name+"="+value)
			}
			return command
		}
		exit, err := k.runContainer(ctx, p, address, enter)
		if err != nil {
			return err
		}
		if p.Spec.RestartPolicy == "Never" {
			return k.setStatus(p, map[bool]string{true: "Succeeded", false: "Failed"}[exit == nil], false)
		}
	}
	return nil
}

// limitLink lets a slow pod receive only 500 KB per second.
func (k *kubelet) limitLink(p pod, number int) error {
	var isSlow bool
	k.locked(func() { isSlow = k.slow[p.Metadata.Name] })
	if !isSlow {
		return nil
	}

	_, err := output(shell(k.Context(),
		`tc qdisc add dev "pod$1" root tbf rate 4mbit burst 128kb latency 100ms`, fmt.Sprint(number)))
	return err
}

// runContainer reports the readiness of a container until it exits.
func (k *kubelet) runContainer(
	ctx context.Context, p pod, address string, enter func([]string) *exec.Cmd,
) (exit, err error) {
	c := p.Spec.Containers[0]
	command, log := enter(c.Command), p.Metadata.Name
	if p.Spec.RestartPolicy == "Never" {
		log = "hook"
	}
	if err := k.startLogged(log, command); err != nil {
		return nil, err
	}
	k.locked(func() { k.starts[p.Metadata.Name]++; k.entries[p.Metadata.Name] = enter })
	exited := make(chan error, 1)
	go func() { exited <- command.Wait() }()

	probing, stopProbing := context.WithCancel(ctx)
	var prober sync.WaitGroup
	if c.ReadinessProbe != nil {
		prober.Go(func() { k.probe(probing, p, address) })
	}
	leaveService := func() { stopProbing(); prober.Wait(); k.route(address, false) }

	select {
	case exit := <-exited:
		leaveService()
		return exit, k.setStatus(p, "Running", false)
	case <-ctx.Done():
		leaveService()
		if hook := c.Lifecycle.PreStop.Exec.Command; hook != nil {
			_, err = output(enter(hook))
		}
		command.Process.Signal(syscall.SIGTERM)
		select {
		case exit := <-exited:
			return exit, err
		case <-time.After(time.Duration(p.Spec.TerminationGracePeriodSeconds) * time.Second):
			command.Process.Kill()
			return nil, errors.New("the container ignored SIGTERM")
		}
	}
}

// probe runs the probes of a pod with their periods and thresholds, until ctx ends.
func (k *kubelet) probe(ctx context.Context, p pod, address string) {
	c := p.Spec.Containers[0]
	wait := func(next *probe) bool {
		select {
		case <-ctx.Done():
			return false
		case <-time.After(time.Duration(next.PeriodSeconds) * time.Second):
			return true
		}
	}
	for wait(c.StartupProbe) && !c.passes(ctx, address, c.StartupProbe) {
	}

	isReady, failures := false, 0
	for isDue := ctx.Err() == nil; isDue; isDue = wait(c.ReadinessProbe) {
		failures++
		if c.passes(ctx, address, c.ReadinessProbe) && c.passes(ctx, address, c.LivenessProbe) {
			failures = 0
		}
		becomesReady := failures == 0 || isReady && failures < c.ReadinessProbe.FailureThreshold
		if becomesReady != isReady && k.setStatus(p, "Running", becomesReady) == nil {
			isReady = becomesReady
			k.route(address, isReady)
		}
	}
}

func (c container) passes(ctx context.Context, address string, p *probe) bool {
	client := http.Client{Timeout: time.Duration(p.TimeoutSeconds) * time.Second}
	for _, port := range c.Ports {
		if port.Name == p.HTTPGet.Port {
			url := fmt.Sprint("http://", address, ":", port.ContainerPort, p.HTTPGet.Path)
			request, _ := http.NewRequestWithContext(ctx, "GET", url, nil)
			response, err := client.Do(request)
			return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
		}
	}
	return false
}

// route adds an address to the service, or removes it. The change takes effect after proxyDelay.
func (k *kubelet) route(address string, isReady bool) {
	time.AfterFunc(proxyDelay, func() {
		k.locked(func() {
			if delete(k.endpoints, address); isReady {
				k.endpoints[address] = true
			}
		})
	})
}

func (k *kubelet) setStatus(p pod, phase string, isReady bool) error {
	return k.call("PATCH", core+"/pods/"+p.Metadata.Name+"/status", fmt.Sprintf(
		`{"status": {"phase": %q, "conditions": [{"type": "Ready", "status": %q, "lastTransitionTime": %q}]}}`,
		phase, map[bool]string{true: "True", false: "False"}[isReady], time.Now().Format(time.RFC3339)), nil)
}

// environment returns the current values of the variables, as at each start of a container.
func (k *kubelet) environment(p pod) (map[string]string, error) {
	variables := map[string]string{}
	for _, variable := range p.Spec.Containers[0].Env {
		value, from := expand(variable.Value, variables), variable.ValueFrom
		var err error
		var source *reference
		if from.FieldRef != nil && from.FieldRef.FieldPath == "metadata.name" {
			value = p.Metadata.Name
		} else if source = from.ConfigMapKeyRef; source != nil {
			var configMap struct{ Data map[string]string }
			err = k.call("GET", core+"/configmaps/"+source.Name, "", &configMap)
			value = configMap.Data[source.Key]
		} else if source = from.SecretKeyRef; source != nil {
			var data map[string][]byte
			data, err = k.secret(source.Name)
			value = string(data[source.Key])
		}
		if err == nil {
			variables[variable.Name] = value
		} else if !source.Optional || !errors.Is(err, errNotFound) {
			return nil, err
		}
	}
	return variables, nil
}

// expand replaces `$$` and `$(NAME)`, as Kubernetes does in commands and variables.
func expand(text string, variables map[string]string) string {
	pairs := []string{"$$", "$"}
	for name, value := range variables {
		pairs = append(pairs, "$("+name+")", value)
	}
	return strings.NewReplacer(pairs...).Replace(text)
}

// publish gives a pod its DNS name, if its service lists the pods that are not ready.
func (k *kubelet) publish(p pod, address string) {
	var service struct {
		Spec struct{ PublishNotReadyAddresses bool }
	}
	if k.call("GET", core+"/services/"+p.Spec.Subdomain, "", &service) != nil ||
		!service.Spec.PublishNotReadyAddresses {
		return
	}
	k.locked(func() {
		k.hosts[p.Spec.Hostname+"."+p.Spec.Subdomain+"."+namespace+".svc"] = address
		var text []byte
		for name, address := range k.hosts {
			text = fmt.Appendln(text, address, name)
		}
		os.Rename(k.write("etc/hosts.new", text), k.path("etc/hosts"))
	})
}
