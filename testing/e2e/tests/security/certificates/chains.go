// Prints certificate chains with the verdict of crypto/x509, for chains.rs.
//
// Usage:
//
//	go run chains.go generate SEED COUNT
//	go run chains.go pkits FOLDER
//
// The seed decides everything but the bytes of the ECDSA and RSA keys and signatures.
package main

import (
	"bufio"
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	secure "crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/hex"
	"fmt"
	"io"
	"math/rand"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

var (
	random *rand.Rand
	now    = time.Unix(1_800_000_000, 0).UTC()
	// The keys that are fast, slow and weak.
	fast, slow, weak []crypto.Signer
	// Whether the current chain has a property for which quorate may be stricter than Go.
	isExotic bool
	// The subject of most variations in the current chain.
	theme string
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func pick[T any](choices ...T) T { return choices[random.Intn(len(choices))] }
func oneIn(n int) bool           { return random.Intn(n) == 0 }

// Reports whether to vary a property. Most chains have few defects, so that each one matters.
func vary(property string) bool { return theme == property && oneIn(2) || oneIn(150) }

func exotic[T any](value T) T {
	isExotic = true
	return value
}

func element(tag byte, parts ...[]byte) []byte {
	encoded := must(asn1.Marshal(bytes.Join(parts, nil)))
	encoded[0] = tag
	return encoded
}

func sequence(parts ...[]byte) []byte    { return element(0x30, parts...) }
func text(tag byte, value string) []byte { return element(tag, []byte(value)) }
func integer(value int) []byte           { return must(asn1.Marshal(value)) }
func oid(arcs ...int) []byte             { return must(asn1.Marshal(asn1.ObjectIdentifier(arcs))) }

func some(most int, item func() []byte) (items []byte) {
	for range 1 + random.Intn(most) {
		items = append(items, item()...)
	}
	return items
}

var (
	yes, null = []byte{1, 1, 0xff}, []byte{5, 0}
	anyPolicy = oid(2, 5, 29, 32, 0)
	hosts     = []string{"a.test", "A.Test", "b.a.test", "ba.test", "etcd.0", "n_1.etcd", "test",
		"*.a.test", "*.test", "*.etcd", "*.0", "*", "a.test.", "a..test", "b*.test", "-a.test",
		"n1:2379", "a b.test", "10.0.0.1", ""}
	addresses = []string{"10.0.0.1", "10.0.1.1", "10.128.0.1", "192.168.0.1", "::1", "fd00::1"}
)

func address(value string) []byte { return netip.MustParseAddr(value).AsSlice() }

func alternativeName() []byte {
	if theme == "domains" {
		return text(0x82, pick("a.test", "b.a.test", "ba.test", "*.a.test", "*.test"))
	}
	switch random.Intn(12) {
	case 0, 1, 2:
		return element(0x87, address(pick(addresses...)))
	case 3:
		return text(0x81, pick("u@a.test", "U@a.test", "u@A.TEST", "u.v@b.a.test", "u", "@a"))
	case 4:
		return text(0x86, pick("quorate://member/n1", "spiffe://a.test/x y", "urn:uuid:1",
			"https://u:p@b.a.test:1/?q#f", "https://10.0.0.1", "https://[::1]:1", "//A.test", "a/b",
			"https://a.test.", "https://a b", "https://a.test/%zz", ":a", "https://a.test:x"))
	case 5:
		if oneIn(4) {
			return exotic(pick(element(0x87, address("::ffff:10.0.0.1")), text(0x87, "12345"),
				text(0x82, "é.test"), text(0x81, pick(`"u"@a.test`, "u@")),
				text(0x86, "https://a.test?%")))
		}
		return pick(element(0xa4, name("x")), text(0x88, "\x2a\x03"))
	case 6, 7:
		return text(0x82, pick(hosts...))
	}
	return text(0x82, pick(hosts[:9]...))
}

func subtree() []byte {
	if theme == "domains" {
		return sequence(text(0x82, pick("a.test", "A.test", ".a.test", "b.a.test")))
	}
	domain := pick("a.test", ".a.test", "A.TEST", "b.a.test", "test", "test", ".test", "0", "")
	if oneIn(30) {
		domain = pick(".", "a..test", "test.", "10.0.0.1")
	}
	switch random.Intn(9) {
	case 0, 1:
		network := netip.MustParsePrefix(pick("10.0.0.0/8", "10.0.0.0/24", "10.0.0.0/9",
			"10.0.0.1/32", "0.0.0.0/0", "::/0", "fd00::/8"))
		base := network.Addr().AsSlice()
		mask := make([]byte, len(base))
		for bit := range network.Bits() {
			mask[bit/8] |= 0x80 >> (bit % 8)
		}
		if oneIn(6) {
			pick(base, mask)[exotic(2)] ^= 1
		}
		return sequence(element(0x87, base, mask))
	case 2:
		return sequence(text(0x81, pick(domain, "u@a.test", "u@a.test", "@a")))
	case 3:
		return sequence(text(0x86, pick(domain, "member")))
	case 4:
		return sequence(pick(element(0xa4, name("x")), text(0x82, domain)))
	}
	return sequence(text(0x82, domain))
}

func name(common string) []byte {
	value := text(12, common)
	if vary("text") {
		value = pick(text(19, common), text(19, "a_b"), text(20, "\xe9"), text(22, "\xe9"),
			text(12, "é"), text(12, "\xe9"), text(30, "\x00a\x00\x00"), text(30, "\xd8\x00"),
			text(18, "1 2"), text(18, "a"), text(26, common), text(12, ""))
	}
	return sequence(element(0x31, sequence(oid(2, 5, 4, 3), value)))
}

func extensions(isCA bool) (list [][]byte) {
	add := func(id []byte, isCritical bool, value []byte) {
		if isCritical {
			id = append(id, yes...)
		}
		list = append(list, sequence(id, element(4, value)))
	}
	standard := func(last int, value []byte) { add(oid(2, 5, 29, last), oneIn(3), value) }
	if vary("basic") {
		if !oneIn(5) {
			length := pick(nil, integer(0), integer(0), integer(1), integer(2),
				integer(300), integer(-1))
			standard(19, sequence(pick(yes, yes, yes, yes, nil, []byte{1, 1, 0}), length))
		}
	} else if isCA {
		standard(19, sequence(yes))
	}
	if vary("usage") {
		standard(15, element(3, pick([]byte{2, 4}, []byte{1, 6}, []byte{7, 0x80}, []byte{1, 2},
			[]byte{0}, []byte{7, 0, 0x80}, []byte{3, 4})))
	}
	if vary("role") {
		standard(37, sequence(some(2, func() []byte {
			return pick(oid(1, 3, 6, 1, 5, 5, 7, 3, pick(1, 2, 3)), oid(2, 5, 29, 37, 0),
				oid(1, 3, 6, 1, 5, 5, 7, 3, pick(1, 2)), oid(1, 2, 3), nil)
		})))
	}
	if !isCA && (theme == "names" || theme == "domains" || theme == "host") || oneIn(8) {
		standard(17, sequence(some(2, alternativeName)))
	}
	if vary("names") && (isCA || oneIn(4)) || isCA && vary("domains") {
		permitted, excluded := element(0xa0, some(3, subtree)), element(0xa1, some(2, subtree))
		standard(30, sequence(pick(permitted, excluded, slices.Concat(permitted, excluded))))
	}
	policy := func() []byte { return pick(oid(1, 2, pick(3, 3, 4)), oid(1, 2, 3), anyPolicy) }
	if theme == "policy" && !oneIn(5) {
		standard(32, sequence(some(2, func() []byte { return sequence(policy()) })))
	}
	if vary("policy") {
		switch random.Intn(5) {
		case 0:
			standard(33, exotic(sequence(sequence(policy(), policy()))))
		case 1:
			standard(54, integer(random.Intn(2)))
		case 2:
			standard(36, sequence(text(0x81, "\x00")))
		default:
			standard(36, exotic(sequence(text(0x80, pick("\x00", "\x01", "\x05")))))
		}
	}
	if vary("other") || theme == "bytes" {
		url := text(0x86, "http://a.test")
		choice := pick([2][]byte{oid(2, 5, 29, 14), text(4, pick("1", "2"))},
			[2][]byte{oid(2, 5, 29, 35), sequence(text(0x80, pick("1", "2")))},
			[2][]byte{oid(2, 5, 29, 31), sequence(sequence(element(0xa0, element(0xa0, url))))},
			[2][]byte{oid(1, 3, 6, 1, 5, 5, 7, 1, 1), sequence(sequence(oid(1, 2, 3), url))},
			[2][]byte{oid(2, 5, 29, 18), sequence(url)},
			[2][]byte{oid(1, 2, pick(3, 1<<31-1, 1<<31)), null})
		add(choice[0], theme != "bytes" && oneIn(3), choice[1])
		if oneIn(20) {
			list = append(list, pick(list...))
		}
	}
	return list
}

type party struct {
	name []byte
	key  crypto.Signer
}

func newParty(common string) party {
	key := pick(fast...)
	if vary("key") {
		if key = pick(slow...); oneIn(4) {
			key = exotic(pick(weak...))
		}
	}
	if vary("shape") {
		common, key = "same", pick(fast[:2]...)
	}
	return party{name(common), key}
}

func algorithm(key crypto.Signer) ([]byte, crypto.SignerOpts) {
	choice := pick(0, 0, 0, 1, 1, 2, 2, 3)
	if theme != "key" {
		choice = 0
	}
	hash := []crypto.Hash{crypto.SHA256, crypto.SHA384, crypto.SHA512, crypto.SHA1}[choice]
	switch key.(type) {
	case *ecdsa.PrivateKey:
		if hash == crypto.SHA1 {
			return sequence(oid(1, 2, 840, 10045, 4, 1)), hash
		}
		return sequence(oid(1, 2, 840, 10045, 4, 3, 2+choice), pick(nil, nil, null)), hash
	case *rsa.PrivateKey:
		if choice < 2 && oneIn(2) {
			digest := sequence(oid(2, 16, 840, 1, 101, 3, 4, 2, 1+choice), null)
			salt := hash.Size() - pick(0, 0, 12)
			options := sequence(element(0xa0, digest),
				element(0xa1, sequence(oid(1, 2, 840, 113549, 1, 1, 8), digest)),
				element(0xa2, integer(pick(hash.Size(), salt))))
			return sequence(oid(1, 2, 840, 113549, 1, 1, 10), options),
				&rsa.PSSOptions{SaltLength: salt, Hash: hash}
		}
		last := []int{11, 12, 13, 5}[choice]
		return sequence(oid(1, 2, 840, 113549, 1, 1, last), pick(nil, null)), hash
	}
	return sequence(oid(1, 3, 101, 112)), crypto.Hash(0)
}

func date(seconds time.Duration) []byte {
	if vary("dates") {
		seconds = pick(0, 1, -1, seconds, seconds*1e6)
	}
	moment := now.Add(seconds * time.Second)
	if oneIn(2) {
		return text(23, moment.Format("060102150405Z"))
	}
	return text(24, moment.Format("20060102150405Z"))
}

func issue(subject, issuer party, isCA bool) []byte {
	version, serial := 3, integer(1+random.Intn(1000))
	if vary("version") {
		version = pick(1, 1, 1, 1, 2, 4)
		serial = pick(serial, serial, serial, integer(0), integer(-1))
	}
	if vary("signature") && oneIn(2) {
		issuer = pick(party{issuer.name, pick(fast...)}, party{name("other"), issuer.key}, subject)
	}
	id, options := algorithm(issuer.key)
	fields := [][]byte{nil, serial, id, issuer.name, sequence(date(-1000), date(1000)),
		subject.name, must(x509.MarshalPKIXPublicKey(subject.key.Public()))}
	if version > 1 {
		fields[0] = element(0xa0, integer(version-1))
	}
	if vary("other") {
		fields = append(fields, text(pick[byte](0x81, 0x82), "\x00id"))
	}
	if list := extensions(isCA); len(list) > 0 && (version == 3 || oneIn(4)) {
		fields = append(fields, element(0xa3, sequence(list...)))
	}
	body := sequence(fields...)
	if theme == "bytes" && oneIn(2) {
		at := exotic(random.Intn(len(body)))
		body[at] = pick(body[at]+1, body[at]-1, body[at]^0x80, body[at]^0x20, 0, byte(random.Int()))
	}
	signature := must(crypto.SignMessage(issuer.key, secure.Reader, body, options))
	if vary("signature") && oneIn(4) {
		signature[len(signature)-1] ^= 1
	}
	return sequence(body, id, element(3, []byte{0}, signature))
}

func generate() (roots, chain [][]byte) {
	if theme == "crowd" {
		return generateCrowd()
	}
	parties := []party{newParty("root")}
	roots = [][]byte{issue(parties[0], parties[0], true)}
	for depth := range pick(0, 0, 1, 1, 2, 3) {
		parties = append(parties, newParty(fmt.Sprint("ca", depth)))
		chain = append(chain, issue(parties[depth+1], parties[depth], true))
	}
	chain = append(chain, issue(newParty("leaf"), parties[len(parties)-1], false))
	slices.Reverse(chain)
	// These changes add second paths, loops, and certificates in unusual places.
	for count := 0; count < 3 && (vary("shape") || oneIn(8)); count++ {
		extra := pick(issue(pick(parties...), pick(parties...), true), roots[0], pick(chain...))
		switch random.Intn(5) {
		case 0, 1:
			roots = slices.Insert(roots, random.Intn(len(roots)+1), extra)
		case 2, 3:
			chain = slices.Insert(chain, 1+random.Intn(len(chain)), extra)
		default:
			chain[random.Intn(len(chain))] = extra
		}
	}
	return roots, chain
}

// Returns a certificate with key identifiers, of which an empty one is omitted.
func issuePlain(subject, issuer party, serial int, subjectID, authorityID string) []byte {
	list := sequence(oid(2, 5, 29, 19), element(4, sequence(yes)))
	if subjectID != "" {
		list = append(list, sequence(oid(2, 5, 29, 14), element(4, text(4, subjectID)))...)
	}
	if authorityID != "" {
		value := sequence(text(0x80, authorityID))
		list = append(list, sequence(oid(2, 5, 29, 35), element(4, value))...)
	}

	id, options := algorithm(issuer.key)
	body := sequence(element(0xa0, integer(2)), integer(serial), id, issuer.name,
		sequence(date(-1000), date(1000)), subject.name,
		must(x509.MarshalPKIXPublicKey(subject.key.Public())), element(0xa3, sequence(list)))
	signature := must(crypto.SignMessage(issuer.key, secure.Reader, body, options))
	return sequence(body, id, element(3, []byte{0}, signature))
}

// Hides the real issuer among about 100 namesakes, so that the order of the search decides.
func generateCrowd() (roots, chain [][]byte) {
	root, issuer := party{name("root"), fast[0]}, party{name("ca"), fast[1]}
	namesake, stranger := party{issuer.name, fast[2]}, party{name("other"), fast[3]}
	keyID := func() string { return pick("", "1", "2") }

	chain = [][]byte{issuePlain(party{name("leaf"), fast[4]}, issuer, 1, "", keyID())}
	namesakeID := keyID()
	for serial := range 97 + random.Intn(4) {
		chain = append(chain, issuePlain(namesake, stranger, 2+serial, namesakeID, ""))
	}
	chain = slices.Insert(chain, pick(1, len(chain)), issuePlain(issuer, root, 1, keyID(), ""))
	return [][]byte{issuePlain(root, root, 1, "", "")}, chain
}

// Reports whether the names of the intermediate CAs form a cycle, and a subject occurs twice.
func hasCycle(chain [][]byte) bool {
	subjects, issuers, isRepeated := map[string]bool{}, map[string][]string{}, false
	for index, der := range chain {
		if link, err := x509.ParseCertificate(der); err == nil {
			subject := string(link.RawSubject)
			isRepeated = isRepeated || subjects[subject]
			subjects[subject] = true
			if index > 0 {
				issuers[subject] = append(issuers[subject], string(link.RawIssuer))
			}
		}
	}
	var descend func(name string, depth int) bool
	descend = func(name string, depth int) bool {
		deeper := func(next string) bool { return descend(next, depth+1) }
		return depth > len(chain) || slices.ContainsFunc(issuers[name], deeper)
	}
	for subject := range issuers {
		if isRepeated && descend(subject, 0) {
			return true
		}
	}
	return false
}

// Returns the common name of a valid chain.
func verify(roots, chain [][]byte, usage x509.ExtKeyUsage, host string) (string, error) {
	pool := func(list [][]byte) *x509.CertPool {
		pool := x509.NewCertPool()
		for _, der := range list {
			if certificate, err := x509.ParseCertificate(der); err == nil {
				pool.AddCert(certificate)
			} else {
				// Like etcd, quorate refuses the whole file or handshake.
				isExotic = true
			}
		}
		return pool
	}
	leaf, err := x509.ParseCertificate(chain[0])
	if err == nil {
		_, err = leaf.Verify(x509.VerifyOptions{Roots: pool(roots), Intermediates: pool(chain[1:]),
			KeyUsages: []x509.ExtKeyUsage{usage}, CurrentTime: now, DNSName: host})
	}
	if err != nil {
		return "", err
	}
	// Go leaves a cycle at the first wrong signature, so quorate can reach the limit earlier.
	isExotic = isExotic || hasCycle(chain)
	return leaf.Subject.CommonName, nil
}

func encode(list ...[]byte) string {
	var texts []string
	for _, item := range list {
		texts = append(texts, hex.EncodeToString(item))
	}
	return strings.Join(texts, ",")
}

// Prints one chain with its verdict.
func report(output io.Writer, roots, chain [][]byte, usage x509.ExtKeyUsage, host string) {
	common, err := verify(roots, chain, usage, host)
	verdict := "valid"
	if err != nil {
		verdict = strconv.Quote(err.Error())
	} else if isExotic {
		verdict = "exotic"
	}
	fmt.Fprintf(output, "%s\t%s\t%t\t%s\t%s\t%s\t%s\n", theme, verdict,
		usage == x509.ExtKeyUsageServerAuth, host,
		encode([]byte(common)), encode(roots...), encode(chain...))
}

func reportGenerated(output io.Writer, seed, count int) {
	random = rand.New(rand.NewSource(int64(seed)))
	curve := func(curve elliptic.Curve) crypto.Signer {
		return must(ecdsa.GenerateKey(curve, secure.Reader))
	}
	for seed := range byte(6) {
		fast = append(fast, ed25519.NewKeyFromSeed(bytes.Repeat([]byte{seed}, 32)))
	}
	fast = append(fast, curve(elliptic.P256()))
	slow = []crypto.Signer{curve(elliptic.P384()), curve(elliptic.P521()),
		must(rsa.GenerateKey(secure.Reader, 2048))}
	weak = []crypto.Signer{curve(elliptic.P224()), must(rsa.GenerateKey(secure.Reader, 1024))}
	for range count {
		isExotic = false
		theme = pick("basic", "basic", "usage", "role", "names", "names", "names", "domains",
			"domains", "host", "host", "policy", "other", "key", "shape", "dates",
			"version", "signature", "text", "bytes", "bytes", "crowd")
		roots, chain := generate()
		usage, host := pick(x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth), ""
		if theme == "host" {
			host = pick(pick(hosts...), pick(hosts[:7]...), pick(hosts[:3]...), pick(addresses...),
				pick("[::1]", "::ffff:10.0.0.1", "[a.test]", ".a.test"))
		}
		report(output, roots, chain, usage, host)
	}
}

// A certificate of PKITS, with its names in a form that ignores case, spaces and string types.
type sample struct {
	der             []byte
	issuer, subject string
}

// Reads the names even of a certificate that crypto/x509 refuses.
func readSample(path string) sample {
	var certificate struct {
		Body struct {
			Version, Serial, Algorithm asn1.RawValue
			Issuer                     pkix.RDNSequence
			Validity                   asn1.RawValue
			Subject                    pkix.RDNSequence
		}
	}
	der := must(os.ReadFile(path))
	must(asn1.Unmarshal(der, &certificate))

	fold := func(name pkix.RDNSequence) string {
		return strings.ToLower(strings.NewReplacer(" ", "", `\`, "").Replace(name.String()))
	}
	return sample{der, fold(certificate.Body.Issuer), fold(certificate.Body.Subject)}
}

// Returns a leaf, followed by all its direct and indirect issuers below the root.
func chainOf(leaf, root sample, all []sample) (chain [][]byte) {
	seen := map[string]bool{root.subject: true}
	for pending := []sample{leaf}; len(pending) > 0; pending = pending[1:] {
		link := pending[0]
		chain = append(chain, link.der)
		if seen[link.issuer] {
			continue
		}

		seen[link.issuer] = true
		for _, issuer := range all {
			if issuer.subject == link.issuer {
				pending = append(pending, issuer)
			}
		}
	}
	return chain
}

// Reports whether a certificate has a DSA key or requires a policy. quorate is stricter about both.
func isExoticSample(der []byte) bool {
	link, err := x509.ParseCertificate(der)
	if err != nil {
		return false
	}
	requiresPolicy := link.RequireExplicitPolicy > 0 || link.RequireExplicitPolicyZero
	return requiresPolicy || link.PublicKeyAlgorithm == x509.DSA
}

// Prints the chain of each certificate in NIST's PKITS.
func reportPKITS(output io.Writer, folder string) {
	root := readSample(filepath.Join(folder, "TrustAnchorRootCertificate.crt"))
	var all []sample
	for _, path := range must(filepath.Glob(filepath.Join(folder, "*.crt"))) {
		all = append(all, readSample(path))
	}

	theme = "pkits"
	for _, leaf := range all {
		chain := chainOf(leaf, root, all)
		isExotic = slices.ContainsFunc(chain, isExoticSample)
		report(output, [][]byte{root.der}, chain, x509.ExtKeyUsageClientAuth, "")
	}
}

func main() {
	output := bufio.NewWriter(os.Stdout)
	defer output.Flush()
	if os.Args[1] == "pkits" {
		reportPKITS(output, os.Args[2])
	} else {
		reportGenerated(output, must(strconv.Atoi(os.Args[2])), must(strconv.Atoi(os.Args[3])))
	}
}
