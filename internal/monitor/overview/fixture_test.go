package overview_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/monitor/overview"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// fixture is a system in a synctest bubble. Its first process serves the overview, and is not told of the changes that
// other makes.
type fixture struct {
	*testsys.System
	t     *testing.T
	other *testsys.Process
}

func simulate(t *testing.T, deps system.Deps, test func(f *fixture)) {
	t.Helper()
	testsys.Simulate(t, deps, func(s *testsys.System) { test(&fixture{s, s.T.(*testing.T), s.NewProcess()}) })
}

// simulateIndexed is simulate with the activity index.
func simulateIndexed(t *testing.T, profile system.Profile, test func(f *fixture)) {
	t.Helper()
	profile.ActivityIndex = true
	simulate(t, system.Deps{Profile: profile}, test)
}

// withAndWithoutIndex runs a test with the activity index, and without it.
func withAndWithoutIndex(t *testing.T, test func(f *fixture)) {
	t.Helper()
	t.Run("indexed", func(t *testing.T) { simulateIndexed(t, system.Profile{}, test) })
	t.Run("not indexed", func(t *testing.T) { simulate(t, system.Deps{}, test) })
}

// settle lets the setup of the topics pass, and has them checked.
func (f *fixture) settle() *overview.Scrape {
	f.Advance(2 * time.Minute)
	return f.scrape()
}

// create makes topics with the subscription s, through the other process.
func (f *fixture) create(names ...string) {
	f.t.Helper()
	for _, name := range names {
		f.other.CreateTopic(name, topics.Config{})
		f.other.Subscribe(name, "s", topics.SubscriptionConfig{})
	}
}

func numbered(prefix string, n int) []string {
	names := make([]string, n)
	for i := range names {
		names[i] = fmt.Sprintf("%s%04d", prefix, i)
	}
	return names
}

func (f *fixture) send(topic string, n int) {
	f.t.Helper()
	messages := make([]produce.Message, n)
	for i := range messages {
		messages[i] = produce.Message{Key: fmt.Append(nil, i), Body: []byte("x")}
	}
	f.other.Send(topic, messages...)
}

// finish claims and acknowledges n messages of the subscription s.
func (f *fixture) finish(topic string, n int) {
	f.t.Helper()
	for range n {
		f.other.Ack(topic, "s", testsys.Receipts(f.other.Claim(topic, "s", 1))...)
	}
}

func (f *fixture) page(q overview.Query) *wire.Overview {
	f.t.Helper()
	if q.Limit == 0 {
		q.Limit = 100
	}
	page, err := f.Overview.Page(f.t.Context(), q)
	f.Must(err)
	return page
}

// wantRows expects a page to have these rows, each written as "topic/subscription" followed by ":code" for each problem
// and "!code" for an error.
func (f *fixture) wantRows(q overview.Query, want string) *wire.Overview {
	f.t.Helper()
	page := f.page(q)
	var got []string
	for _, r := range page.Rows {
		text := strings.TrimSuffix(r.Topic+"/"+r.Subscription, "/")
		for _, p := range r.Problems {
			text += ":" + p.Code
		}
		if r.Error != nil {
			text += "!" + string(r.Error.Code)
		}
		got = append(got, text)
	}
	wantEqual(f.t, "rows", strings.Join(got, " "), want)
	return page
}

func wantEqual[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %+v, want %+v", what, got, want)
	}
}

// show formats an optional number.
func show[T any](p *T) string {
	if p == nil {
		return "none"
	}
	return fmt.Sprint(*p)
}

var all overview.Query
