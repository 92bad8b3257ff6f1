package client

import (
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"syscall"
	"testing"
	"testing/iotest"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// responseLoser passes requests to hosts, and loses the responses of the host "a" to all but the probes.
type responseLoser struct {
	hosts *scriptedHosts
	lose  func(*http.Response) (*http.Response, error)
}

func (l responseLoser) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := l.hosts.RoundTrip(req)
	if err != nil || req.URL.Host != "a" || req.URL.Path == "/healthz" {
		return resp, err
	}
	return l.lose(resp)
}

// A server that accepts connections and then drops them is as unusable as one that is down. The client must leave it,
// even if the request that failed cannot be repeated.
func TestLostResponseCausesAFailover(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(*http.Response) (*http.Response, error){
		"closed connection": func(*http.Response) (*http.Response, error) { return nil, io.EOF },
		"reset connection": func(*http.Response) (*http.Response, error) {
			return nil, &net.OpError{Op: "read", Net: "tcp", Err: syscall.ECONNRESET}
		},
		"truncated body": func(resp *http.Response) (*http.Response, error) {
			resp.Body = io.NopCloser(iotest.ErrReader(io.ErrUnexpectedEOF))
			return resp, nil
		},
	} {
		connect := func(t *testing.T) (*Client, *scriptedHosts) {
			hosts := new(scriptedHosts)
			transport := responseLoser{hosts, lose}
			c, err := New("http://a,http://b", Options{HTTPClient: &http.Client{Transport: transport}, Retry: RetryPolicy{Attempts: 3}})
			if err != nil {
				t.Fatal(err)
			}
			return c, hosts
		}
		want := []string{"a shop", "b shop"}

		t.Run(name+"/a read is repeated at the next endpoint", func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				c, hosts := connect(t)
				if _, err := c.GetTopic(t.Context(), "t"); err != nil || !slices.Equal(hosts.requests, want) {
					t.Errorf("got %v after the requests %q, want success after %q", err, hosts.requests, want)
				}
			})
		})
		t.Run(name+"/a purge fails and the next call moves on", func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				c, hosts := connect(t)
				if _, err := c.PurgeTopic(t.Context(), "t"); !errors.Is(err, ErrOutcomeUnknown) {
					t.Errorf("the first purge: got %v, want an unknown outcome", err)
				}
				if _, err := c.PurgeTopic(t.Context(), "t"); err != nil || !slices.Equal(hosts.requests, want) {
					t.Errorf("the second purge: got %v after the requests %q, want success after %q", err, hosts.requests, want)
				}
			})
		})
	}
}
