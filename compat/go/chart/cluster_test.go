//go:build linux

// Package chart tests the Helm chart with the real helm, API server and controllers.
// The tests replace only the scheduler, the kubelet and DNS.
package chart

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const (
	// pause is the interval between two checks of a condition.
	pause = 300 * time.Millisecond
	// patience is the time after which a condition has failed.
	patience = 3 * time.Minute

	server     = "https://127.0.0.1:6443"
	namespace  = "test"
	core       = "/api/v1/namespaces/" + namespace
	kubeconfig = `{"apiVersion": "v1", "kind": "Config", "current-context": "test",
		"clusters": [{"name": "test", "cluster": {"server": "` + server + `", "insecure-skip-tls-verify": true}}],
		"users": [{"name": "test", "user": {"token": "test"}}],
		"contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]}`
)

var errNotFound = errors.New("not found")

// cluster is a Kubernetes control plane with one namespace. Its store is quorate.
type cluster struct {
	*testing.T
	directory, logs, chart, quorate, programs string
	client                                    *http.Client
}

func startCluster(t *testing.T) *cluster {
	c := &cluster{
		T: t, directory: t.TempDir(), logs: os.Getenv("RESULTS_DIR"), chart: os.Getenv("QUORATE_TEST_CHART"),
		quorate: os.Getenv("QUORATE_BINARY"), programs: os.Getenv("QUORATE_TEST_KUBERNETES"),
		client: &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}},
	}
	// The tests use fixed ports and replace /etc, so they need the namespaces of the runner.
	if c.chart == "" || c.logs == "" || os.Getppid() != 1 {
		t.Skip("use 'compat/run suite chart'")
	}
	c.check(os.MkdirAll(c.logs, 0o755))
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	c.check(err)
	block := pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}
	keyFile := c.write("key", pem.EncodeToMemory(&block))
	t.Setenv("KUBECONFIG", c.write("kubeconfig", []byte(kubeconfig)))
	t.Setenv("HOME", c.directory)

	c.start(c.quorate, "serve", "--data-dir", c.path("store"))
	c.start(c.programs+"/kube-apiserver", "--etcd-servers=http://127.0.0.1:2379",
		"--cert-dir="+c.path("certificates"), "--service-cluster-ip-range=10.96.0.0/24",
		"--token-auth-file="+c.write("tokens", []byte("test,test,test,system:masters")),
		"--service-account-key-file="+keyFile, "--service-account-signing-key-file="+keyFile,
		"--service-account-issuer="+server, "--disable-admission-plugins=ServiceAccount")
	c.await(func() error { return c.call("GET", "/readyz", "", nil) })
	c.check(c.call("POST", "/api/v1/namespaces", `{"metadata": {"name": "`+namespace+`", "labels": {
		"pod-security.kubernetes.io/enforce": "restricted",
		"pod-security.kubernetes.io/warn": "restricted"}}}`, nil))
	return c
}

func (c *cluster) check(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

// await waits until a condition returns no error.
func (c *cluster) await(condition func() error) {
	c.Helper()
	deadline := time.Now().Add(patience)
	for err := condition(); err != nil; err = condition() {
		if time.Now().After(deadline) {
			c.Fatalf("timed out: %v; the logs are in %s", err, c.logs)
		}
		time.Sleep(pause)
	}
}

func (c *cluster) path(name string) string { return filepath.Join(c.directory, name) }

// write creates a file in the directory of the test, and returns its path.
func (c *cluster) write(name string, content []byte) string {
	path := c.path(name)
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, content, 0o600)); err != nil {
		c.Error(err)
	}
	return path
}

func (c *cluster) logFile(name string) string { return filepath.Join(c.logs, name+".log") }

// startLogged starts a command, and appends its output to a log.
func (c *cluster) startLogged(name string, command *exec.Cmd) error {
	log, err := os.OpenFile(c.logFile(name), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	command.Stdout, command.Stderr = log, log
	return command.Start()
}

// start runs a program until the test ends.
func (c *cluster) start(program string, arguments ...string) {
	command := exec.CommandContext(c.Context(), program, arguments...)
	c.check(c.startLogged("control-plane-"+filepath.Base(program), command))
	c.Cleanup(func() { command.Wait() })
}

// output runs a command, and returns its standard output.
func output(command *exec.Cmd) (string, error) {
	var stderr bytes.Buffer
	command.Stderr = &stderr
	stdout, err := command.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", command, err, &stderr)
	}
	return string(stdout), err
}

func shell(ctx context.Context, script string, arguments ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "sh", append([]string{"-ec", script, "sh"}, arguments...)...)
}

func (c *cluster) helm(arguments ...string) (string, error) {
	return output(exec.CommandContext(c.Context(), "helm", append(arguments, "--namespace", namespace)...))
}

// call sends a request to the API server. A warning is an error.
func (c *cluster) call(method, path, body string, result any) error {
	request, err := http.NewRequestWithContext(c.Context(), method, server+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer test")
	if strings.Contains(path, "fieldManager=") {
		request.Header.Set("Content-Type", "application/apply-patch+yaml")
	} else if method == "PATCH" {
		request.Header.Set("Content-Type", "application/merge-patch+json")
	}
	response, err := c.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	switch warning := response.Header.Get("Warning"); {
	case response.StatusCode == http.StatusNotFound:
		return fmt.Errorf("%s: %w", path, errNotFound)
	case response.StatusCode >= 300:
		return fmt.Errorf("%s %s: %s", method, path, text)
	case warning != "":
		return fmt.Errorf("%s %s: %s", method, path, warning)
	case err != nil || result == nil:
		return err
	}
	return json.Unmarshal(text, result)
}
