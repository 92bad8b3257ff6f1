package server

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/spillway-mq/spillway/internal/lib/promexport"
	"github.com/spillway-mq/spillway/internal/lib/tasks"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// A certificate is about to expire in the last 1/expiryNoticeShare of its lifetime, but at most maxExpiryNotice ahead.
	// Automatic renewal is typically due when a third remains.
	expiryNoticeShare = 10
	maxExpiryNotice   = 30 * 24 * time.Hour
	// certificateCheckInterval is how often a server without new connections checks its certificate.
	certificateCheckInterval = time.Minute
)

// chain is a server's certificate, followed by its issuers.
type chain []*x509.Certificate

// chainOf returns the certificates of a pair that clients need. The file may also hold unrelated authorities for calls
// between servers, and several versions of an issuer, of which the one that expires last counts.
func chainOf(pair *tls.Certificate) (chain, error) {
	leaf, err := x509.ParseCertificate(pair.Certificate[0])
	if err != nil {
		return nil, err
	}
	var others []*x509.Certificate
	for _, der := range pair.Certificate[1:] {
		if other, err := x509.ParseCertificate(der); err == nil { // clients may accept what Go cannot parse
			others = append(others, other)
		}
	}
	slices.SortStableFunc(others, func(a, b *x509.Certificate) int { return b.NotAfter.Compare(a.NotAfter) })
	c := chain{leaf}
	for last := leaf; !bytes.Equal(last.RawIssuer, last.RawSubject); {
		i := slices.IndexFunc(others, func(other *x509.Certificate) bool {
			return bytes.Equal(last.RawIssuer, other.RawSubject) && last.CheckSignatureFrom(other) == nil
		})
		if i < 0 {
			break
		}
		last = others[i]
		c, others = append(c, last), slices.Delete(others, i, i+1)
	}
	return c, nil
}

// expires returns the earliest expiry in the chain.
func (c chain) expires() time.Time {
	return slices.MinFunc(c, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }).NotAfter
}

// problem returns the worst problem of the chain. Its Code is empty if there is none.
func (c chain) problem(now time.Time) (p wire.Problem) {
	const renew = "Renew the certificate, and replace the files that tls-cert and tls-key name. The server needs no restart."
	for i, cert := range c {
		subject := "The server's TLS certificate"
		if i > 0 {
			subject = fmt.Sprintf("The issuer %q in the chain of the server's TLS certificate", cert.Subject)
		}
		end := cert.NotAfter.UTC().Format(time.RFC3339)
		notice := min(cert.NotAfter.Sub(cert.NotBefore)/expiryNoticeShare, maxExpiryNotice)
		switch {
		case now.After(cert.NotAfter):
			return wire.Problem{
				Code: wire.ProblemCertificateInvalid, Severity: wire.SeverityError,
				Cause: fmt.Sprintf("%s expired at %s, so clients reject it.", subject, end), Action: renew,
			}
		case now.Before(cert.NotBefore):
			return wire.Problem{
				Code: wire.ProblemCertificateInvalid, Severity: wire.SeverityError,
				Cause:  fmt.Sprintf("%s is not valid until %s, so clients reject it.", subject, cert.NotBefore.UTC().Format(time.RFC3339)),
				Action: "Check the server's clock. If it is right, use the previous certificate until then.",
			}
		case p.Code == "" && cert.NotAfter.Sub(now) < notice:
			p = wire.Problem{
				Code: wire.ProblemCertificateExpiring, Severity: wire.SeverityWarning,
				Cause: fmt.Sprintf("%s expires at %s.", subject, end), Action: renew,
			}
		}
	}
	return p
}

func (c chain) validAt(now time.Time) bool {
	return c.problem(now).Code != wire.ProblemCertificateInvalid
}

// Check returns an Invalid error if clients would reject the certificate because of its dates, and logs a warning if it is
// about to expire. Start accepts such a certificate, so that a restart does not also stop triggers and schedules.
func (t TLS) Check(logger *slog.Logger) error {
	c, err := t.open(slog.New(slog.DiscardHandler))
	if err != nil || c == nil {
		return err
	}
	p := c.chain.problem(time.Now())
	if p.Code == wire.ProblemCertificateInvalid {
		return queue.Invalid("tls-cert", nil, "%s: %s %s", t.Cert, p.Cause, p.Action)
	}
	logCertificateProblem(logger, t.Cert, &p)
	return nil
}

func logCertificateProblem(logger *slog.Logger, file string, p *wire.Problem) {
	switch p.Code {
	case wire.ProblemCertificateInvalid:
		logger.Error("the TLS certificate is not valid", "file", file, "cause", p.Cause, "action", p.Action)
	case wire.ProblemCertificateExpiring:
		logger.Warn("the TLS certificate is about to expire", "file", file, "cause", p.Cause, "action", p.Action)
	}
}

// check picks up a renewal, and returns the expiry and the problem of the certificate in use. It logs each problem once.
func (c *certificate) check() (expires time.Time, p wire.Problem) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refresh()
	return c.chain.expires(), c.report()
}

// report returns the current problem, and logs it if it is new. The caller holds mu.
func (c *certificate) report() wire.Problem {
	p := c.chain.problem(time.Now())
	if p.Cause != c.reported {
		c.reported = p.Cause
		logCertificateProblem(c.logger, c.files.Cert, &p)
	}
	return p
}

// watch checks the certificate until ctx is done.
func (c *certificate) watch(ctx context.Context) {
	tasks.Every(ctx, certificateCheckInterval, func() { c.check() })
}

// problems returns the certificate's problem, if it has one. Every caller may see it, because the handshake shows the same
// dates. c is nil without TLS.
func (c *certificate) problems() []wire.Problem {
	if c == nil {
		return nil
	}
	if _, p := c.check(); p.Code != "" {
		return []wire.Problem{p}
	}
	return nil
}

// Describe implements prometheus.Collector. It describes nothing, which makes the collector unchecked.
func (*certificate) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c *certificate) Collect(out chan<- prometheus.Metric) {
	w := promexport.Writer{Out: out}
	expires, p := c.check()
	w.Gauge("spillway_tls_certificate_expiry_timestamp_seconds", "Earliest expiry of the TLS certificate and its issuers, as a Unix time.",
		float64(expires.Unix()))
	w.Gauge("spillway_tls_certificate_expiring", "1 if the TLS certificate or an issuer is about to expire, else 0.",
		promexport.OneIf(p.Code == wire.ProblemCertificateExpiring))
	w.Gauge("spillway_tls_certificate_invalid", "1 if the TLS certificate or an issuer has expired or is not valid yet, else 0.",
		promexport.OneIf(p.Code == wire.ProblemCertificateInvalid))
}
