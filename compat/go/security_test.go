package compat

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func TestMutualTLSAndPassword(t *testing.T) {
	t.Parallel()
	for name, variable := range map[string]string{"etcd": "QUORATE_TEST_ETCD", "quorate": "QUORATE_BINARY"} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 90*time.Second)
			testPassword(c, c.startWithTLS(program(t, variable)))
		})
	}
}

// startWithTLS starts one member with etcd's flags, and returns the settings for root's certificate.
func (c *cluster) startWithTLS(server string) clientv3.Config {
	pki := filepath.Join(c.t.TempDir(), "pki")
	certs := c.start("certs", program(c.t, "QUORATE_BINARY"), "certs", "create", "n1", "--dir", pki)
	equal(c, "exit code of certs", certs.wait(), 0)
	url, peerURL := "https://"+freeAddress(c.t), "http://"+freeAddress(c.t)
	c.startServer("n1", server, "--name=n1", "--data-dir", filepath.Join(c.t.TempDir(), "data"),
		"--listen-client-urls", url, "--advertise-client-urls", url, "--bcrypt-cost=4",
		"--listen-peer-urls", peerURL, "--initial-advertise-peer-urls", peerURL,
		"--cert-file", pki+"/n1/server.crt", "--key-file", pki+"/n1/server.key",
		"--trusted-ca-file", pki+"/n1/ca.crt", "--client-cert-auth")
	folder := pki + "/root"
	pair, err := tls.LoadX509KeyPair(folder+"/client.crt", folder+"/client.key")
	c.check(err)
	authority, err := os.ReadFile(folder + "/ca.crt")
	c.check(err)
	config := &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(authority)
	return clientv3.Config{Endpoints: []string{url}, TLS: config}
}

func testPassword(c *cluster, config clientv3.Config) {
	check := func(_ any, err error) { c.t.Helper(); c.check(err) }
	root := c.connect(config)
	c.do(root, clientv3.OpGet("ready"))
	for _, name := range []string{"root", "ann"} {
		check(root.UserAdd(c.ctx, name, "secret"))
		check(root.RoleAdd(c.ctx, name))
		check(root.UserGrantRole(c.ctx, name, name))
	}
	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	check(root.RoleGrantPermission(c.ctx, "ann", "app/", "app0", readWrite))
	check(root.AuthEnable(c.ctx))
	invalidateToken := func() { check(root.UserChangePassword(c.ctx, "ann", "secret")) }

	config.Username, config.Password = "ann", "secret"
	ann := c.connect(config)
	_, err := ann.Put(c.ctx, "other", "v")
	equal(c, "error outside the role", err, rpctypes.ErrPermissionDenied)
	invalidateToken()
	revision := c.do(ann, clientv3.OpPut("app/k", "1")).Put().Header.Revision

	invalidateToken()
	watching, cancel := context.WithCancel(c.ctx)
	watch := ann.Watch(watching, "app/k", clientv3.WithRev(revision))
	equal(c, "watched value", string(c.events(watch, 1)[0].Kv.Value), "1")
	cancel()

	session, err := concurrency.NewSession(ann, concurrency.WithTTL(longTTL))
	c.check(err)
	mutex := concurrency.NewMutex(session, "app/lock")
	c.check(mutex.Lock(c.ctx))
	invalidateToken()
	check(ann.KeepAliveOnce(c.ctx, session.Lease()))
	c.check(mutex.Unlock(c.ctx))
	c.check(session.Close())
}
