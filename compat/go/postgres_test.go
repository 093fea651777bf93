package compat

import (
	"context"
	"crypto/rand"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	_ "github.com/lib/pq"
)

// The timing of Patroni, in seconds. Patroni requires loop_wait + 2 * retry_timeout <= ttl.
const (
	patroniTTL          = 10
	patroniLoopWait     = 1
	patroniRetryTimeout = 4
)

// nobody is the user and group that replaces root, because PostgreSQL refuses to run as root.
const nobody = 65534

// host models a machine with Patroni and PostgreSQL.
type host struct {
	c    *cluster
	name string
	// directory contains the working directories of all processes of this host, and of no others.
	directory string
	patroni   *process
	database  *sql.DB
}

func startHosts(c *cluster) (hosts []*host) {
	password := rand.Text()
	for _, name := range []string{"pg1", "pg2", "pg3"} {
		// Another user could not enter the parent of t.TempDir().
		directory, err := os.MkdirTemp("", "patroni")
		c.check(err)
		directory, err = filepath.EvalSymlinks(directory)
		c.check(err)
		h, address := &host{c: c, name: name, directory: directory}, freeAddress(c.t)
		h.database, err = sql.Open("postgres",
			fmt.Sprintf("postgres://postgres:%s@%s/postgres?sslmode=disable", password, address))
		c.check(err)
		c.t.Cleanup(func() {
			// Unlike SIGKILL, SIGQUIT lets PostgreSQL release its shared memory.
			signalAll(h.dataDirectory(), syscall.SIGQUIT)
			signalAll(directory, syscall.SIGKILL)
			h.database.Close()
			os.RemoveAll(directory)
		})
		path := filepath.Join(directory, "patroni.yml")
		c.check(os.WriteFile(path, c.encode(h.configuration(address, password)), 0o600))
		if os.Geteuid() == 0 {
			c.check(os.Chown(path, nobody, nobody))
			c.check(os.Chown(directory, nobody, nobody))
		}
		h.start()
		hosts = append(hosts, h)
	}
	return hosts
}

func (h *host) configuration(address, password string) object {
	api := freeAddress(h.c.t)
	return object{
		"scope": "test", "name": h.name,
		"etcd3":    object{"hosts": h.c.endpoints()},
		"restapi":  object{"listen": api, "connect_address": api},
		"watchdog": object{"mode": "off"},
		"bootstrap": object{
			"initdb": []any{"no-sync", "no-locale", object{"wal-segsize": "1"}},
			"dcs": object{
				"ttl": patroniTTL, "loop_wait": patroniLoopWait,
				"retry_timeout": patroniRetryTimeout,
				// A crash of PostgreSQL causes a failover through the store instead of a restart.
				"primary_start_timeout": 0,
				"postgresql":            object{"use_pg_rewind": true, "use_slots": false},
			},
		},
		"postgresql": object{
			"listen": address, "connect_address": address,
			"bin_dir":    program(h.c.t, "QUORATE_TEST_POSTGRES_BIN"),
			"data_dir":   h.dataDirectory(),
			"pgpass":     filepath.Join(h.directory, "pgpass"),
			"basebackup": []any{"no-sync", object{"checkpoint": "fast"}},
			"pg_hba":     []string{"host all,replication all 127.0.0.1/32 md5"},
			"authentication": object{
				"superuser":   object{"username": "postgres", "password": password},
				"replication": object{"username": "replicator", "password": password},
			},
			"remove_data_directory_on_rewind_failure": true,
			"parameters": object{
				"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap",
				"shared_buffers": "8MB", "fsync": "off", "wal_retrieve_retry_interval": "500ms",
				// The replicas would log every rejected write.
				"log_min_messages": "log",
			},
		},
	}
}

func (h *host) dataDirectory() string { return filepath.Join(h.directory, "data") }

func (h *host) start() {
	// Patroni mistakes a zombie for a running PostgreSQL, and a container's init may be slow to
	// reap it. tini reaps it at once. If tini is killed, the kernel kills Patroni.
	command := []string{"tini", "-s", "--", "setpriv", "--pdeathsig=KILL"}
	if os.Geteuid() == 0 {
		id := strconv.Itoa(nobody)
		command = append(command, "--reuid", id, "--regid", id, "--clear-groups")
	}
	// The environment is cleared, because PATRONI_* variables could point to a real cluster.
	h.patroni = h.c.startServer(h.name, append(command,
		"env", "-i", "PATH=/usr/bin:/bin", "HOME="+h.directory,
		"sh", "-c", `cd && exec "$0" patroni.yml >&2`, program(h.c.t, "QUORATE_TEST_PATRONI"))...)
}

// crash kills Patroni together with PostgreSQL, as a host failure does.
// If only Patroni died, no store could demote its PostgreSQL; deployments use a watchdog for that.
func (h *host) crash() {
	h.patroni.kill()
	signalAll(h.directory, syscall.SIGKILL)
}

// acceptsWrite reports whether PostgreSQL commits a write.
func (h *host) acceptsWrite() bool {
	_, err := h.database.ExecContext(h.c.ctx,
		"CREATE TABLE IF NOT EXISTS probes (); INSERT INTO probes DEFAULT VALUES")
	return err == nil
}

// hasReplicas reports whether the given number of replicas stream from this host.
func (h *host) hasReplicas(ctx context.Context, want int) bool {
	const query = `SELECT count(*) FROM pg_stat_replication
		WHERE state = 'streaming' AND replay_lsn IS NOT NULL`
	var count int
	return h.database.QueryRowContext(ctx, query).Scan(&count) == nil && count == want
}

// signalAll signals the processes that work in a directory, and waits until they have exited.
// A process group cannot identify them, because each process of PostgreSQL has its own.
func signalAll(directory string, signal syscall.Signal) {
	isInside := func(link string) bool {
		target, _ := os.Readlink(link)
		return strings.HasPrefix(target+"/", directory+"/")
	}
	var signalled []string
	links, _ := filepath.Glob("/proc/[0-9]*/cwd")
	for _, link := range links {
		if pid, err := strconv.Atoi(strings.Split(link, "/")[2]); err == nil && isInside(link) {
			syscall.Kill(pid, signal)
			signalled = append(signalled, link)
		}
	}
	// A process that ignores the signal must not block the test.
	deadline := time.Now().Add(5 * time.Second)
	for _, link := range signalled {
		for isInside(link) && time.Now().Before(deadline) {
			time.Sleep(retryDelay)
		}
	}
}
