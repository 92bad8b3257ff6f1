package server

import (
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TLS names the PEM files of a certificate, followed by its chain, and of its key. The zero value means plain HTTP.
type TLS struct{ Cert, Key string }

// certificate tracks a pair of PEM files. It reads them for each new connection, which is cheap next to the handshake
// and works however they are replaced: in place, by a rename, or by repointing a symbolic link.
type certificate struct {
	files  TLS
	logger *slog.Logger

	mu       sync.Mutex // guards files and the fields below
	current  *tls.Certificate
	chain    chain             // of current
	sum      [sha256.Size]byte // hash of the files that current was loaded from
	warned   string            // the last error logged
	reported string            // the cause of the last problem logged
	// failingSince is when the files became unusable. It is zero if they are in use, or only wait for their validity to begin.
	failingSince time.Time
}

// renewalTime is how long the files may be unusable before that is a problem. A renewal replaces one after the other.
const renewalTime = 5 * time.Second

// errOutsideValidity means that the files hold a certificate that clients would reject, unlike the current one.
var errOutsideValidity = errors.New("the new certificate cannot be used now")

// errNotYetValid is the errOutsideValidity that ends by itself.
var errNotYetValid = fmt.Errorf("%w", errOutsideValidity)

// open loads the certificate. It returns nil if no files are configured.
func (t TLS) open(logger *slog.Logger) (*certificate, error) {
	switch {
	case t == TLS{}:
		return nil, nil
	case t.Key == "":
		return nil, queue.Invalid("tls-cert", nil, "needs tls-key, too")
	case t.Cert == "":
		return nil, queue.Invalid("tls-key", nil, "needs tls-cert, too")
	}
	c := &certificate{files: t, logger: logger}
	err := c.load()
	return c, err
}

func (c *certificate) load() error {
	cert, err := os.ReadFile(c.files.Cert)
	if err != nil {
		return queue.Invalid("tls-cert", nil, "cannot be read: %v", err)
	}
	key, err := os.ReadFile(c.files.Key)
	if err != nil {
		// Omit the file name: the user may have passed the key itself by mistake.
		return queue.Invalid("tls-key", nil, "must name a file that can be read: %v", errors.Unwrap(err))
	}
	sum := sha256.Sum256(slices.Concat(cert, key))
	if sum == c.sum {
		return nil
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return queue.Invalid("tls-cert", nil, "%s and its key %s: %v", c.files.Cert, c.files.Key, err)
	}
	loaded, err := chainOf(&pair)
	if err != nil {
		return queue.Invalid("tls-cert", nil, "%s: %v", c.files.Cert, err)
	}
	if now := time.Now(); c.current != nil && c.chain.validAt(now) && !loaded.validAt(now) {
		reason := errNotYetValid
		if now.After(loaded.expires()) {
			reason = errOutsideValidity
		}
		return fmt.Errorf("%w: %s", reason, loaded.problem(now).Cause)
	}
	c.current, c.chain, c.sum = &pair, loaded, sum
	c.logger.Info("loaded the TLS certificate", "file", c.files.Cert, "expires", loaded.expires())
	c.report()
	return nil
}

// get returns the current certificate.
func (c *certificate) get(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refresh()
	return c.current, nil
}

// refresh loads the files. It keeps the previous certificate while they do not match, as in the middle of a renewal, and
// while only the previous one is within its validity period. The caller holds mu.
func (c *certificate) refresh() {
	err := c.load()
	if err == nil || errors.Is(err, errNotYetValid) {
		c.failingSince = time.Time{}
	} else if c.failingSince.IsZero() {
		c.failingSince = time.Now()
	}
	if err == nil {
		c.warned = ""
	} else if c.warned != err.Error() {
		c.warned = err.Error()
		c.logger.Warn("keeping the previous TLS certificate", "error", err)
	}
}

// reloadProblems returns a problem if the last refresh found the files still unusable. c is nil without TLS.
func (c *certificate) reloadProblems(scope record.Scope) []wire.Problem {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failingSince.IsZero() || time.Since(c.failingSince) < renewalTime {
		return nil
	}
	p := wire.Problem{
		Code: wire.ProblemReloadFailed, Severity: wire.SeverityError, Since: wire.Time(queue.MillisOf(c.failingSince)),
		Cause:  "The files of the TLS certificate cannot be used, so the server still has the previous certificate.",
		Action: "Correct or restore the files that tls-cert and tls-key name. The server needs no restart.",
	}
	if scope == "" {
		p.Detail = c.warned
	}
	return []wire.Problem{p}
}

// secure wraps l in TLS. It offers only HTTP/1.1, because the limits on connections and on stalled requests assume one
// request at a time per connection.
func (c *certificate) secure(l net.Listener) net.Listener {
	return tls.NewListener(l, &tls.Config{GetCertificate: c.get, MinVersion: tls.VersionTLS12, NextProtos: []string{"http/1.1"}})
}

// switchTo makes the certificate follow other files, unless they are not a valid pair.
func (c *certificate) switchTo(files TLS) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	previous := c.files
	c.files = files
	if err := c.load(); err != nil && !errors.Is(err, errOutsideValidity) {
		c.files = previous
		return err
	}
	c.refresh() // logs why the previous certificate stays, if it does
	return nil
}

// covers reports whether the current certificate is valid for a host name.
func (c *certificate) covers(host string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.current.Leaf != nil && c.current.Leaf.VerifyHostname(host) == nil
}
