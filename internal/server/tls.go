package server

import (
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// TLS names the PEM files of a certificate, followed by its chain, and of its key. The zero value means plain HTTP.
type TLS struct{ Cert, Key string }

// certificate follows its files. They are read for each new connection, which costs little beside the handshake and works
// however they are replaced: in place, by a rename, or by a symbolic link that is pointed elsewhere.
type certificate struct {
	files  TLS
	logger *slog.Logger

	mu      sync.Mutex // guards what follows
	current *tls.Certificate
	sum     [sha256.Size]byte // of the files that current is made of
	warned  string            // the error that was logged last
}

// open reads the files; the certificate is nil if there are none.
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
		// Without the name: it may be the key itself, given in its place.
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
	c.current, c.sum = &pair, sum
	if pair.Leaf != nil {
		c.logger.Info("loaded the TLS certificate", "file", c.files.Cert, "expires", pair.Leaf.NotAfter)
	}
	return nil
}

// get keeps the last good certificate while the files are not a pair, as in the middle of a renewal.
func (c *certificate) get(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.load(); err == nil {
		c.warned = ""
	} else if c.warned != err.Error() {
		c.warned = err.Error()
		c.logger.Warn("keeping the previous TLS certificate", "error", err)
	}
	return c.current, nil
}

// secure offers HTTP/1.1 only: the bounds on connections and on stalled calls count on one call for each connection.
func (c *certificate) secure(l net.Listener) net.Listener {
	return tls.NewListener(l, &tls.Config{GetCertificate: c.get, MinVersion: tls.VersionTLS12, NextProtos: []string{"http/1.1"}})
}
