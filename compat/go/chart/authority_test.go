//go:build linux

package chart

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha1"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"slices"
	"testing"
	"time"
)

// TestOlderAuthority renews the certificates of a CA that an older Helm has made. OpenSSL accepts a
// certificate only if it names the key identifier of a trusted CA.
func TestOlderAuthority(t *testing.T) {
	i := prepare(t, "default", "--take-ownership")
	i.storeOlderAuthority()
	i.check(i.deploy(1, "--install"))
	i.trustServer()
	i.connect(1)

	known := i.certificates(release+"-server", "ca.crt")
	for step, count := range []int{2, 1} {
		renewal := step + 1
		i.check(i.deploy(1, "--set", fmt.Sprint("auth.renewal=", renewal)))
		i.verify("renewed", 1)

		secret := fmt.Sprint(release, "-server-", renewal)
		issuer := i.certificates(secret, "tls.crt")[0].AuthorityKeyId
		isIssuer := func(ca *x509.Certificate) bool { return bytes.Equal(ca.SubjectKeyId, issuer) }
		renewed := i.certificates(secret, "ca.crt")
		if !slices.ContainsFunc(known, isIssuer) || !slices.ContainsFunc(renewed, isIssuer) {
			t.Fatalf("renewal %d locks out the clients with the old or the new ca.crt", renewal)
		}
		if len(renewed) != count || renewed[0].NotAfter.Before(time.Now().AddDate(9, 0, 0)) {
			t.Fatalf("renewal %d has %d CAs, and the first ends at %s", renewal, len(renewed), renewed[0].NotAfter)
		}
		known = renewed
	}
}

// storeOlderAuthority creates the CA for clients with the key identifier that Go used before 1.25.
func (c *cluster) storeOlderAuthority() {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	c.check(err)
	identifier := sha1.Sum(x509.MarshalPKCS1PublicKey(&key.PublicKey))
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "quorate client-ca"}, SubjectKeyId: identifier[:],
		NotBefore: time.Now(), NotAfter: time.Now().AddDate(1, 0, 0),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	c.check(err)

	data, err := json.Marshal(map[string][]byte{
		"tls.crt": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}),
		"tls.key": pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}),
	})
	c.check(err)
	c.check(c.call("POST", core+"/secrets", fmt.Sprintf(
		`{"metadata": {"name": "%s-client-ca"}, "type": "kubernetes.io/tls", "data": %s}`, release, data), nil))
}

// certificates parses an entry of a secret.
func (c *cluster) certificates(name, entry string) (found []*x509.Certificate) {
	data, err := c.secret(name)
	c.check(err)
	for block, rest := pem.Decode(data[entry]); block != nil; block, rest = pem.Decode(rest) {
		certificate, err := x509.ParseCertificate(block.Bytes)
		c.check(err)
		found = append(found, certificate)
	}
	return found
}
