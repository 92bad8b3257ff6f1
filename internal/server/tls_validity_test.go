package server

import (
	"bytes"
	"crypto/tls"
	"log/slog"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/certs"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func certificateFiles(t *testing.T, c *tls.Certificate) (files TLS) {
	t.Helper()
	files.Cert, files.Key = certs.Write(t, c)
	return files
}

func TestCertificateDates(t *testing.T) {
	const day = 24 * time.Hour
	const invalid, expiring = wire.ProblemCertificateInvalid, wire.ProblemCertificateExpiring
	leaf := func(from, until time.Duration) *tls.Certificate {
		return certs.IssueValid(t, nil, from, until, "localhost")
	}
	below := func(until time.Duration) *tls.Certificate {
		return certs.IssueValid(t, certs.IssueValid(t, certs.Issue(t, nil), -900*day, until), -day, 80*day, "localhost")
	}
	withUnrelated := leaf(-day, day)
	withUnrelated.Certificate = append(withUnrelated.Certificate, certs.IssueValid(t, nil, -9*day, -day).Certificate...)
	for name, tt := range map[string]struct {
		cert        *tls.Certificate
		code, cause string
	}{
		"due for automatic renewal":   {leaf(-61*day, 29*day), "", ""},
		"short-lived":                 {leaf(-40*time.Minute, 20*time.Minute), "", ""},
		"long-lived":                  {leaf(-3600*day, 31*day), "", ""},
		"unrelated expired authority": {withUnrelated, "", ""},
		"last tenth":                  {leaf(-82*day, 8*day), expiring, "certificate expires at"},
		"short-lived, last tenth":     {leaf(-55*time.Minute, 5*time.Minute), expiring, "certificate expires at"},
		"expiring issuer":             {below(20 * day), expiring, "The issuer"},
		"expired":                     {leaf(-9*day, -time.Minute), invalid, "certificate expired at"},
		"expired issuer":              {below(-day), invalid, "The issuer"},
		"not valid yet":               {leaf(day, 9*day), invalid, "is not valid until"},
	} {
		t.Run(name, func(t *testing.T) {
			files := certificateFiles(t, tt.cert)
			c, err := files.open(slog.New(slog.DiscardHandler))
			if err != nil {
				t.Fatal(err)
			}
			if _, p := c.check(); p.Code != tt.code || !strings.Contains(p.Cause, tt.cause) {
				t.Errorf("got %q: %s; want %q: %s", p.Code, p.Cause, tt.code, tt.cause)
			}
			var log bytes.Buffer
			err = files.Check(slog.New(slog.NewTextHandler(&log, nil)))
			if (err != nil) != (tt.code == invalid) || strings.Contains(log.String(), "WARN") != (tt.code == expiring) {
				t.Errorf("Check returned %v, and logged %q", err, &log)
			}
		})
	}
}

func TestCertificateExpiresAndIsRenewed(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		first := certs.IssueValid(t, nil, 0, 100*time.Minute, "localhost")
		files := certificateFiles(t, first)
		c, err := files.open(slog.New(slog.NewTextHandler(&log, nil)))
		if err != nil {
			t.Fatal(err)
		}
		go c.watch(t.Context())
		registry := prometheus.NewRegistry()
		registry.MustRegister(c)
		want := func(served *tls.Certificate, expiring, invalid float64) {
			t.Helper()
			families, err := registry.Gather()
			if err != nil {
				t.Fatal(err)
			}
			for i, value := range []float64{expiring, float64(served.Leaf.NotAfter.Unix()), invalid} { // sorted by name
				if got := families[i].GetMetric()[0].GetGauge().GetValue(); got != value {
					t.Errorf("%s is %v, want %v", families[i].GetName(), got, value)
				}
			}
			if got, _ := c.get(nil); !got.Leaf.Equal(served.Leaf) {
				t.Errorf("serves the certificate that expires at %v, want %v", got.Leaf.NotAfter, served.Leaf.NotAfter)
			}
		}
		wantLoggedOnceAfter := func(wait time.Duration, text string) {
			t.Helper()
			time.Sleep(wait)
			synctest.Wait()
			if strings.Count(log.String(), text) != 1 {
				t.Errorf("want %q once in:\n%s", text, &log)
			}
		}
		want(first, 0, 0)
		wantLoggedOnceAfter(95*time.Minute, `WARN msg="the TLS certificate is about to expire"`)
		want(first, 1, 0)
		wantLoggedOnceAfter(10*time.Minute, `ERROR msg="the TLS certificate is not valid"`)
		want(first, 0, 1)

		second := certs.Issue(t, nil, "localhost")
		renewed := certificateFiles(t, second)
		for from, to := range map[string]string{renewed.Cert: files.Cert, renewed.Key: files.Key} {
			if err := os.Rename(from, to); err != nil {
				t.Fatal(err)
			}
		}
		want(second, 0, 0)

		// A reload to a certificate that is not valid yet takes effect once it is.
		third := certs.IssueValid(t, nil, 10*time.Minute, 5*time.Hour, "localhost")
		if err := c.switchTo(certificateFiles(t, third)); err != nil {
			t.Fatal(err)
		}
		wantLoggedOnceAfter(5*time.Minute, "keeping the previous TLS certificate")
		want(second, 0, 0)
		if got := c.reloadProblems(""); got != nil {
			t.Errorf("a certificate that was installed early is a problem: %v", got)
		}
		time.Sleep(6 * time.Minute)
		want(third, 0, 0)
	})
}

func TestUnusableCertificateFilesAreAProblem(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		good := certificateFiles(t, certs.Issue(t, nil, "localhost"))
		c, err := good.open(slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		problemsWith := func(files TLS, scope record.Scope) []wire.Problem {
			c.files = files
			c.check()
			return c.reloadProblems(scope)
		}
		expired := certificateFiles(t, certs.IssueValid(t, nil, -2*time.Hour, -time.Hour, "localhost"))
		for detail, bad := range map[string]TLS{"expired at": expired, "does not match": {good.Cert, expired.Key}} {
			if got := problemsWith(bad, ""); got != nil {
				t.Errorf("%s: got %v during a renewal", detail, got)
			}
			time.Sleep(renewalTime)
			if got := problemsWith(bad, ""); len(got) != 1 || got[0].Code != wire.ProblemReloadFailed || !strings.Contains(got[0].Detail, detail) {
				t.Errorf("%s: got %v", detail, got)
			}
			if got := problemsWith(bad, "shop."); len(got) != 1 || got[0].Detail != "" {
				t.Errorf("%s: a token with prefixes got %v", detail, got)
			}
			if got := problemsWith(good, ""); got != nil {
				t.Errorf("%s: got %v after the repair", detail, got)
			}
		}
	})
}

func TestCertificateMetricsAreDocumented(t *testing.T) {
	c, err := certificateFiles(t, certs.Issue(t, nil, "localhost")).open(slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	registry, scrape := prometheus.NewRegistry(), httptest.NewRecorder()
	registry.MustRegister(c)
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(scrape, httptest.NewRequestWithContext(t.Context(), "GET", "/metrics", nil))
	names := func(text string) []string {
		return slices.Compact(slices.Sorted(slices.Values(regexp.MustCompile(`spillway_tls_\w+`).FindAllString(text, -1))))
	}
	data, err := os.ReadFile("../../docs/reference/metrics.md")
	if named, served := names(string(data)), names(scrape.Body.String()); err != nil || !slices.Equal(named, served) {
		t.Errorf("the reference names %v (%v), but the server has %v", named, err, served)
	}
}
