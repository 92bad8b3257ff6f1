//go:build postgres

package alarms

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/memnet"
)

const (
	// duration covers the default max_latency and the longest wait of an alert on a subscription.
	duration       = 45 * time.Minute
	scrapeInterval = 30 * time.Second
)

func TestAlarmsMeanHarm(t *testing.T) {
	t.Run("healthy workloads", func(t *testing.T) {
		observations := simulate(t, healthy)
		for _, w := range healthy {
			checkRows(t, w, observations)
		}
		checkTotals(t, observations, 0)
		evaluateAlerts(t, observations, expectNone(everFired("")))
	})
	t.Run("workloads that may warn but never page", func(t *testing.T) {
		observations := simulate(t, tolerable)
		for _, w := range tolerable {
			history := problemHistory(w, observations)
			t.Logf("%s: %s", w.name, history)
			if want := w.explanation + "/" + wire.SeverityWarning; !strings.Contains(fmt.Sprint(history), want) {
				t.Errorf("%s never shows %s", w.name, want)
			}
		}
		evaluateAlerts(t, observations, expectNone(everFired(`severity="critical"`)))
	})
	t.Run("incidents", func(t *testing.T) {
		observations := simulate(t, incidents)
		var expectations []expectation
		for _, w := range incidents {
			checkRows(t, w, observations)
			expectations = append(expectations, expectOneAlert(w)...)
		}
		checkTotals(t, observations, len(incidents))
		// An alert that names no topic would report one of the incidents a second time.
		evaluateAlerts(t, observations, append(expectations, expectNone(everFired(`topic=""`)))...)
	})
}

// observation is what the person on call and Prometheus see at one time.
type observation struct {
	at       time.Duration
	overview *wire.Overview
	metrics  string
}

// simulate runs the workloads on one server, and observes it once in each scrape interval.
func simulate(t *testing.T, workloads []workload) (observations []observation) {
	faketime.Test(t, func(t *testing.T) {
		store, listener := memmeta.New(t), memnet.Listen()
		s, err := server.Start(t.Context(), server.Options{
			Meta: store, Blob: memblob.New(t, time.Now, memblob.Options{}), Listener: listener,
			Config: server.Config{Access: server.Access{Listen: "127.0.0.1:0"}},
		})
		if err != nil {
			t.Fatal(err)
		}
		// On the fake clock, the server could close an idle connection at the very moment of a request.
		transport := &http.Transport{DialContext: listener.DialContext, DisableKeepAlives: true, DisableCompression: true}
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer func() {
			stop()
			running.Wait()
			_ = s.Close(context.Background())
		}()
		newApp := func(name string) *app {
			a := &app{t: t, ctx: ctx, name: name, http: &http.Client{Transport: transport}, running: &running}
			a.client, err = client.New(endpoint, client.Options{HTTPClient: a.http, ConsumerName: name + "-1", Logger: slog.New(slog.DiscardHandler)})
			if err != nil {
				t.Fatal(err)
			}
			return a
		}
		for _, w := range workloads {
			w.start(newApp(w.name))
		}

		monitor := newApp("monitor")
		time.Sleep(scrapeInterval / 7) // so that scrapes do not coincide with the workloads' periods
		for at := time.Duration(0); at <= duration && !t.Failed(); at += scrapeInterval {
			metrics := monitor.request("GET", "/metrics", http.Header{}, "")
			overview, err := monitor.client.Overview(ctx, client.OverviewOptions{Limit: 100})
			monitor.check(err)
			observations = append(observations, observation{at, overview, string(metrics)})
			time.Sleep(scrapeInterval)
		}
	})
	if t.Failed() {
		t.FailNow()
	}
	return observations
}

func (w workload) owns(topic string) bool {
	return topic == w.name || strings.HasPrefix(topic, w.name+".") || strings.HasPrefix(topic, w.name+"_")
}

// topics returns the label matcher for the topics that the workload owns.
func (w workload) topics() string { return `topic=~"` + w.name + `([._].*)?"` }

func isHarm(p wire.Problem) bool {
	return p.Severity == wire.SeverityError || p.Severity == wire.SeverityWarning
}

// checkRows checks that a healthy workload never shows harm. An incident shows it in one row, first, and without a gap.
func checkRows(t *testing.T, w workload, observations []observation) {
	t.Helper()
	var (
		history, faults []string
		previous        string
		harms           []wire.Problem // the first problem of each row with harm
		explained       = w.explanation == ""
	)
	fault := func(text string) {
		if !slices.Contains(faults, text) {
			faults = append(faults, text)
		}
	}
	for _, o := range observations {
		hadHarm := len(harms) > 0
		harms = nil
		var shown []string
		for _, row := range o.overview.Rows {
			if !w.owns(row.Topic) {
				continue
			}
			if row.Error != nil {
				fault("the check failed: " + row.Error.Message)
			}
			for i, p := range row.Problems {
				shown = append(shown, p.Code+"/"+p.Severity)
				explained = explained || p.Code == w.explanation
				switch {
				case isHarm(p) && i == 0:
					harms = append(harms, p)
				case isHarm(p) && !isHarm(row.Problems[i-1]):
					fault("an explanation comes before a harm")
				case p.Severity == wire.SeverityError:
					fault("it shows more than one error")
				}
			}
		}
		if current := strings.Join(shown, " "); current != previous {
			history = append(history, fmt.Sprintf("%v [%s]", o.at, current))
			previous = current
		}
		switch isError := len(harms) > 0 && harms[0].Severity == wire.SeverityError; {
		case w.errorBy != 0 && o.at >= w.errorBy && !isError:
			fault(fmt.Sprintf("it is not always an error after %v", w.errorBy))
		case w.cause != "" && isError && harms[0].Code != w.cause:
			fault("its cause is shown as " + harms[0].Code)
		case w.severity == "" && len(harms) > 0:
			fault("it is reported as " + harms[0].Code)
		case len(harms) > 1:
			fault("it is reported in more than one row")
		case hadHarm && len(harms) == 0:
			fault("it looks healthy again")
		}
	}
	if w.severity != "" && (len(harms) == 0 || harms[0].Severity != w.severity) {
		fault("it does not end with the severity " + w.severity)
	}
	if !explained {
		fault("it never shows " + w.explanation)
	}
	if len(faults) > 0 {
		t.Errorf("%s: %s. Its problems were: %s", w.name, strings.Join(faults, "; "), strings.Join(history, ", "))
	} else {
		t.Logf("%s: %s", w.name, strings.Join(history, ", "))
	}
}

// checkTotals checks that every topic was always watched, and that explanations do not count as problems.
func checkTotals(t *testing.T, observations []observation, want int) {
	t.Helper()
	for _, o := range observations {
		if totals := o.overview.Totals; totals.Unchecked > 0 || totals.WithProblems > want || o.at == duration && totals.WithProblems != want {
			t.Errorf("after %v: %d topics are unchecked and %d rows have problems, want 0 and %d", o.at, totals.Unchecked, totals.WithProblems, want)
			return
		}
	}
}
