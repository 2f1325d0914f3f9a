package testenv

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

// Authority issues certificates for a test, as files.
type Authority struct {
	tb   testing.TB
	dir  string
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// NewAuthority makes one, with its certificate in ca.pem.
func NewAuthority(tb testing.TB) *Authority {
	tb.Helper()
	a := &Authority{tb: tb, dir: tb.TempDir()}
	a.cert = &x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign}
	made := a.sign("ca", a.cert)
	var err error
	a.cert, err = x509.ParseCertificate(made.Certificate[0])
	a.must(err)
	return a
}

// sign writes name.pem and name.key: a certificate that is good from an hour ago on, for an hour,
// but for what edits make of it. The first one signs itself.
func (a *Authority) sign(name string, template *x509.Certificate, edits ...func(*x509.Certificate)) tls.Certificate {
	template.SerialNumber, template.Subject = big.NewInt(time.Now().UnixNano()), pkix.Name{CommonName: name}
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	for _, edit := range edits {
		edit(template)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	a.must(err)
	if a.key == nil {
		a.key = key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, &key.PublicKey, a.key)
	a.must(err)
	private, err := x509.MarshalECPrivateKey(key)
	a.must(err)
	a.write(name+".pem", "CERTIFICATE", der)
	a.write(name+".key", "EC PRIVATE KEY", private)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

func (a *Authority) must(err error) {
	a.tb.Helper()
	if err != nil {
		a.tb.Fatal(err)
	}
}

// Path is where the file of that name is.
func (a *Authority) Path(name string) string { return filepath.Join(a.dir, name) }

func (a *Authority) write(name, kind string, der []byte) {
	a.must(os.WriteFile(a.Path(name), pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
}

// Issue writes name.pem and name.key: a certificate for localhost and
// 127.0.0.1, good for both sides, but for what edits make of it.
func (a *Authority) Issue(name string, edits ...func(*x509.Certificate)) tls.Certificate {
	return a.sign(name, &x509.Certificate{KeyUsage: x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		DNSNames:    []string{"localhost"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}, edits...)
}

// Expired is an edit of a certificate whose time is over.
func Expired(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) }

// ForAnotherHost is an edit of a certificate that is not for this machine.
func ForAnotherHost(c *x509.Certificate) {
	c.DNSNames, c.IPAddresses = []string{"elsewhere.example"}, nil
}

// Pool holds the authority's certificate.
func (a *Authority) Pool() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(a.cert)
	return pool
}

// Secure has a Postgres server use the certificate of that name, and trust the authority. conn is a superuser's. The server's
// user gets the files: Postgres reads no key that others can.
func (a *Authority) Secure(conn *pgx.Conn, certificate string) {
	a.tb.Helper()
	var data string
	a.must(conn.QueryRow(a.tb.Context(), `show data_directory`).Scan(&data))
	info, err := os.Stat(data)
	a.must(err)
	owner := info.Sys().(*syscall.Stat_t)
	for from, to := range map[string]string{certificate + ".pem": "server.crt", certificate + ".key": "server.key", "ca.pem": "root.crt"} {
		text, err := os.ReadFile(a.Path(from))
		a.must(err)
		path := filepath.Join(data, to)
		a.must(os.WriteFile(path, text, 0o600))
		a.must(os.Chown(path, int(owner.Uid), int(owner.Gid)))
	}
	for _, statement := range []string{`alter system set ssl = on`, `alter system set ssl_ca_file = 'root.crt'`, `select pg_reload_conf()`} {
		_, err := conn.Exec(a.tb.Context(), statement)
		a.must(err)
	}
}
