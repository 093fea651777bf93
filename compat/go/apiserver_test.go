package compat

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// kubeconfig names a core API server that does not exist. The server requires one to start.
const kubeconfig = `
apiVersion: v1
kind: Config
clusters: [{name: none, cluster: {server: "http://127.0.0.1:1"}}]
contexts: [{name: none, context: {cluster: none}}]
current-context: none
`

// apiServer is an unmodified apiextensions-apiserver process that stores its data in the cluster.
type apiServer struct {
	*process
	c      *cluster
	url    string
	client *http.Client
}

func startAPIServer(c *cluster, flags ...string) *apiServer {
	c.t.Helper()
	directory, address := c.t.TempDir(), freeAddress(c.t)
	config, identity := filepath.Join(directory, "kubeconfig"), filepath.Join(directory, "identity.pem")
	c.check(os.WriteFile(config, []byte(kubeconfig), 0o600))
	transport := &http.Transport{
		TLSClientConfig: writeIdentity(c, identity), MaxIdleConnsPerHost: writers, DisableCompression: true,
	}
	host, port, _ := net.SplitHostPort(address)
	command := []string{
		program(c.t, "QUORATE_TEST_APISERVER"),
		"--etcd-servers", "http://" + strings.Join(c.endpoints(), ",http://"),
		"--bind-address", host, "--secure-port", port,
		"--tls-cert-file", identity, "--tls-private-key-file", identity, "--client-ca-file", identity,
		"--kubeconfig", config, "--authentication-kubeconfig", config, "--authorization-kubeconfig", config,
		// These features need a core API server.
		"--authentication-skip-lookup", "--enable-priority-and-fairness=false",
		"--disable-admission-plugins=NamespaceLifecycle,MutatingAdmissionWebhook," +
			"ValidatingAdmissionWebhook,MutatingAdmissionPolicy,ValidatingAdmissionPolicy",
	}
	return &apiServer{
		process: c.startServer("apiserver "+strings.Join(flags, " "), append(command, flags...)...),
		c:       c, url: "https://" + address, client: &http.Client{Transport: transport},
	}
}

// writeIdentity writes one key and self-signed certificate for both the server and its client.
// The group system:masters is authorized without a core API server.
func writeIdentity(c *cluster, path string) *tls.Config {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	c.check(err)
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: "test", Organization: []string{"system:masters"}},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore:   time.Now().Add(-time.Hour),
		NotAfter:    time.Now().Add(time.Hour),
	}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	c.check(err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	c.check(err)
	text := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
	c.check(os.WriteFile(path, text, 0o600))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(text)
	identity := tls.Certificate{Certificate: [][]byte{certificate}, PrivateKey: private}
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{identity}}
}

// httpError is an HTTP status that a retry does not change.
type httpError int

func (e httpError) Error() string { return http.StatusText(int(e)) }

// open sends a request and returns the body of a successful response.
// Connection errors, server errors and throttling are transient.
func (s *apiServer) open(ctx context.Context, method, path string, body []byte) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, s.url+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/json")
	response, err := s.client.Do(request)
	if err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	if response.StatusCode < 300 {
		return response.Body, nil
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	err = fmt.Errorf("%s %s: %w: %s", method, path, httpError(response.StatusCode), text)
	if response.StatusCode >= 500 || response.StatusCode == http.StatusTooManyRequests {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	return nil, err
}

// call sends a request with retries, and decodes the response into result.
// It reports whether it retried, in which case an earlier attempt may have taken effect.
func (s *apiServer) call(method, path string, body []byte, result any) (isRetried bool, err error) {
	attempts := 0
	_, err = retry(s.c, func(context.Context) (any, error) {
		attempts++
		// The API server has its own timeouts, and delays the first writes of a new resource.
		response, err := s.open(s.c.ctx, method, path, body)
		if err != nil {
			return nil, err
		}
		defer response.Close()
		text, err := io.ReadAll(response)
		if err != nil || result == nil {
			return nil, err
		}
		return nil, json.Unmarshal(text, result)
	})
	return attempts > 1, err
}

// await waits until the server serves a path.
func (s *apiServer) await(path string) {
	s.c.t.Helper()
	s.c.poll(path, func(context.Context) bool {
		_, err := s.call("GET", path, nil, nil)
		return err == nil
	})
}
