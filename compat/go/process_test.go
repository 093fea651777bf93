package compat

import (
	"bufio"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
)

// logTailBytes is the amount of each process's log that a failed test prints.
const logTailBytes = 3000

// process is a child process that ends with its test.
type process struct {
	command *exec.Cmd
	stdin   io.WriteCloser
	// lines delivers the standard output, and is closed at its end.
	lines    chan string
	exited   chan struct{}
	isKilled atomic.Bool
}

// program returns the path in an environment variable. Without it, the test fails.
func program(t *testing.T, variable string) string {
	t.Helper()
	path := os.Getenv(variable)
	if path == "" {
		t.Fatalf("%s is not set; 'compat/run test' sets it, or names the missing tool", variable)
	}
	return path
}

// freeAddress reserves a TCP port until the test ends, as the crate quorate-harness does.
// It holds the UDP port with the same number, which is below the ephemeral range.
func freeAddress(t *testing.T) string {
	for range 1000 {
		address := fmt.Sprintf("127.0.0.1:%d", 12_000+rand.IntN(18_000))
		reservation, err := net.ListenPacket("udp", address)
		if err != nil {
			continue
		}
		t.Cleanup(func() { reservation.Close() })
		connection, err := net.Dial("tcp", address)
		if err != nil {
			return address
		}
		connection.Close()
	}
	t.Fatal("no port is free from 12000 to 29999")
	return ""
}

// start starts a process without the inherited settings of etcd and quorate.
func (c *cluster) start(name string, arguments ...string) *process {
	c.t.Helper()
	log, err := os.Create(filepath.Join(c.t.TempDir(), "log"))
	c.check(err)
	defer log.Close()
	command := exec.CommandContext(c.ctx, arguments[0], arguments[1:]...)
	command.Env = slices.DeleteFunc(os.Environ(), func(setting string) bool {
		return strings.HasPrefix(setting, "ETCD") || strings.HasPrefix(setting, "QUORATE_")
	})
	command.Stderr = log
	p := &process{command: command, lines: make(chan string, 1000), exited: make(chan struct{})}
	p.stdin, err = command.StdinPipe()
	c.check(err)
	stdout, err := command.StdoutPipe()
	c.check(err)
	c.check(command.Start())
	go func() {
		for scanner := bufio.NewScanner(stdout); scanner.Scan(); {
			select {
			case p.lines <- scanner.Text():
			case <-c.ctx.Done():
			}
		}
		close(p.lines)
		command.Wait()
		close(p.exited)
	}()
	c.t.Cleanup(func() {
		p.kill()
		if text, _ := os.ReadFile(log.Name()); c.t.Failed() && len(text) > 0 {
			c.t.Logf("log of %s:\n%s", name, text[max(0, len(text)-logTailBytes):])
		}
	})
	return p
}

// startServer starts a process that fails the test if it exits by itself.
func (c *cluster) startServer(name string, arguments ...string) *process {
	c.t.Helper()
	p := c.start(name, arguments...)
	go func() {
		<-p.exited
		if !p.isKilled.Load() {
			c.abort(fmt.Errorf("%s ended unexpectedly: %v", name, p.command.ProcessState))
		}
	}()
	return p
}

func (p *process) kill() {
	p.isKilled.Store(true)
	p.command.Process.Kill()
	<-p.exited
}

// terminate sends SIGTERM, and returns the exit code.
func (p *process) terminate() int {
	p.isKilled.Store(true)
	p.command.Process.Signal(syscall.SIGTERM)
	return p.wait()
}

// wait waits until the process exits, and returns its exit code.
func (p *process) wait() int {
	<-p.exited
	return p.command.ProcessState.ExitCode()
}
