package postgres

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

// removedAuthorityGrace is how long a certificate authority stays trusted after it has left a readable sslrootcert. That
// covers a file that is half written, and still lets an operator withdraw an authority.
const removedAuthorityGrace = time.Minute

// ReadPasswordFile returns the password in a file, without the final line break. An empty file is an error.
func ReadPasswordFile(path string) (string, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	password := strings.TrimRight(string(text), "\r\n")
	if password == "" {
		return "", fmt.Errorf("%s is empty", path)
	}
	return password, nil
}

// credentials reads the password file, and the passfile and certificates that the URL names, for each new connection.
// Each version is held as a parsed URL, because that is how pgx reads those files.
type credentials struct {
	url, password, passwordFile string

	mu sync.Mutex // guards the fields below
	// accepted is the version with which the last connection succeeded, or the initial one.
	accepted *pgx.ConnConfig
	// authoritiesChanged is when the files first had other authorities than accepted, or zero.
	authoritiesChanged time.Time
}

// candidates returns the versions to try, in order: the current files, then the accepted version if that differs. A file
// may be half written, or have a password that the database does not know yet. If the files cannot be read, it returns the
// accepted version together with the reason.
func (c *credentials) candidates(now time.Time) ([]*pgx.ConnConfig, error) {
	current, err := c.read()
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil && authorities(current) == nil && authorities(c.accepted) != nil {
		err = errors.New("the file of root certificates is missing") // pgx would skip the verification without its default file
	}
	if err != nil {
		return []*pgx.ConnConfig{c.accepted}, err
	}
	if authorities(current).Equal(authorities(c.accepted)) {
		c.authoritiesChanged = time.Time{}
		if current.Password == c.accepted.Password && slices.EqualFunc(clientChain(current), clientChain(c.accepted), bytes.Equal) {
			return []*pgx.ConnConfig{current}, nil
		}
	} else {
		c.authoritiesChanged = cmp.Or(c.authoritiesChanged, now)
		if now.Sub(c.authoritiesChanged) > removedAuthorityGrace {
			return []*pgx.ConnConfig{current}, nil
		}
	}
	return []*pgx.ConnConfig{current, c.accepted}, nil
}

func (c *credentials) read() (*pgx.ConnConfig, error) {
	password := c.password
	if c.passwordFile != "" {
		info, err := os.Stat(c.passwordFile)
		if err == nil && info.Mode().IsRegular() { // a pipe can be read only once, and the caller has done that
			password, err = ReadPasswordFile(c.passwordFile)
		}
		if err != nil {
			return nil, err
		}
	}
	return loadCredentials(c.url, password)
}

// loadCredentials parses url, which reads the files that it names.
func loadCredentials(url, password string) (*pgx.ConnConfig, error) {
	config, err := parse(url, password)
	if err != nil {
		return nil, err
	}
	if settings := firstTLS(config.ConnConfig); settings != nil {
		settings.Certificates = loadClientCertificate(url)
	}
	return config.ConnConfig, nil
}

var clientCertificateParameter = regexp.MustCompile(`\bssl(cert|key)\s*=`)

// loadClientCertificate returns the certificate that the URL's sslcert and sslkey name. pgx reads them during each
// handshake and keeps no copy, which leaves nothing to fall back on while the two files are being replaced. If the result
// is nil, as for an encrypted key, pgx still does that.
func loadClientCertificate(url string) []tls.Certificate {
	if !clientCertificateParameter.MatchString(url) {
		return nil
	}
	renamed, err := parse(clientCertificateParameter.ReplaceAllString(url, "client_$1="), "") // pgx reveals only unknown parameters
	if err != nil {
		return nil
	}
	paths := renamed.ConnConfig.RuntimeParams
	pair, err := tls.LoadX509KeyPair(paths["client_cert"], paths["client_key"])
	if err != nil {
		return nil
	}
	return []tls.Certificate{pair}
}

// accept records that a connection with the current files has succeeded.
func (c *credentials) accept(version *pgx.ConnConfig) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.accepted = version
}

// useCredentials copies the credentials of version into the configuration of one connection.
func useCredentials(config, version *pgx.ConnConfig) {
	config.Password = version.Password
	from := firstTLS(version)
	for _, host := range hostsOf(config) {
		if to := host.TLSConfig; to != nil && from != nil {
			//nolint:gosec // a client without a session cache never resumes a session
			to.RootCAs, to.VerifyPeerCertificate, to.Certificates = from.RootCAs, from.VerifyPeerCertificate, from.Certificates
		}
	}
}

// firstTLS returns the TLS settings of the first host that has any. All hosts share the certificates.
func firstTLS(c *pgx.ConnConfig) *tls.Config {
	found := c.TLSConfig
	for _, host := range c.Fallbacks {
		found = cmp.Or(found, host.TLSConfig)
	}
	return found
}

func authorities(c *pgx.ConnConfig) *x509.CertPool {
	if config := firstTLS(c); config != nil {
		return config.RootCAs
	}
	return nil
}

func clientChain(c *pgx.ConnConfig) [][]byte {
	if config := firstTLS(c); config != nil && len(config.Certificates) > 0 {
		return config.Certificates[0].Certificate
	}
	return nil
}
