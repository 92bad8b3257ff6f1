package delay

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// modelMessage is what the model knows of a message.
type modelMessage struct {
	id                        queue.DelayedID
	body                      string
	created, visible, expires queue.Millis
	state                     string // waiting, promoted, cancelled, expired
}

// model is a plain list of messages that mirrors a fixture.
type model struct {
	*fixture
	all   []*modelMessage
	puts  int
	edits int
}

func (m *model) put(t *rapid.T) {
	g := entrySpec{
		visible: m.in(rapid.IntRange(1, 30).Draw(t, "delay")),
		slots:   spread(rapid.IntRange(1, 4).Draw(t, "messages")), name: fmt.Sprintf("p%d", m.puts),
	}
	if rapid.IntRange(0, 3).Draw(t, "expires") == 0 {
		g.expires = m.in(rapid.IntRange(1, 40).Draw(t, "ttl"))
	}
	m.puts++
	for i, id := range m.fixture.put(t, g) {
		m.all = append(m.all, &modelMessage{
			id: id, body: fmt.Sprintf("%s-%d", g.name, i), created: m.stores.Millis(), visible: g.visible, expires: g.expires, state: "waiting",
		})
	}
}

func (m *model) pick(t *rapid.T) *modelMessage {
	if len(m.all) == 0 {
		m.put(t)
	}
	return m.all[rapid.IntRange(0, len(m.all)-1).Draw(t, "message")]
}

// wantGone checks the error for a message that is no longer waiting against the model.
func (m *model) wantGone(t *rapid.T, msg *modelMessage, err error) {
	code := queue.CodeOf(err)
	ok := code == queue.CodeAlreadyPromoted
	if msg.state != "promoted" && msg.id.Visible > m.stores.Millis() {
		ok = code == queue.CodeDelayedNotFound || msg.state == "expired" && ok
	}
	if err == nil || !ok {
		t.Errorf("message %s is %s: got %v, want an error that reports this state", msg.body, msg.state, err)
	}
}

func (m *model) edit(t *rapid.T) {
	msg := m.pick(t)
	var e Edit
	body := msg.body
	if rapid.Bool().Draw(t, "edit body") {
		m.edits++
		body = fmt.Sprintf("e%d", m.edits)
		e.Body = new([]byte(body))
	}
	delay := time.Duration(rapid.IntRange(0, 40).Draw(t, "new delay")) * time.Second
	if e.Body == nil || rapid.Bool().Draw(t, "edit delay") {
		e.Delay = &delay
	}
	got, err := m.Edit(t.Context(), topicName, msg.id, e)
	if msg.state != "waiting" {
		m.wantGone(t, msg, err)
		return
	}
	if e.Delay != nil {
		visible := msg.created.Add(delay)
		passed := visible != msg.visible && visible < m.stores.Millis()
		if passed {
			visible = m.stores.Millis()
		}
		if passed && delay > 0 || visible != msg.visible && msg.expires != 0 && msg.expires <= visible {
			if !queue.Is(err, queue.KindInvalid) {
				t.Errorf("an edit of %+v into the past or beyond its expiry: got %v, want Invalid", msg, err)
			}
			return
		}
		msg.visible = visible
	}
	msg.body = body
	if err != nil || got.ID != msg.id || got.Visible != msg.visible || got.Size != int64(len(body)) || got.Expires != msg.expires {
		t.Errorf("%+v, want %+v: %v", got, msg, err)
	}
}

func (m *model) cancel(t *rapid.T) {
	msg := m.pick(t)
	err := m.Cancel(t.Context(), topicName, msg.id, "")
	if msg.state != "waiting" {
		m.wantGone(t, msg, err)
		return
	}
	if err != nil {
		t.Error(err)
	}
	msg.state = "cancelled"
}

func (m *model) promoteDue(t *rapid.T) {
	want, wantNext := 0, queue.Millis(0)
	for _, msg := range m.all {
		switch {
		case msg.state != "waiting":
		case msg.visible > m.stores.Millis():
			wantNext = queue.Earlier(wantNext, msg.visible)
		case msg.expires != 0 && msg.expires <= m.stores.Millis():
			msg.state = "expired"
		default:
			msg.state = "promoted"
			want++
		}
	}
	if n, next := m.promote(t); n != want || next != wantNext {
		t.Errorf("promoted %d, next %v; want %d, %v", n, next, want, wantNext)
	}
}

func (m *model) check(t *rapid.T) {
	in := func(state string) (out []string) {
		for _, msg := range m.all {
			if msg.state == state {
				out = append(out, fmt.Sprint(msg.body, "@", msg.visible))
			}
		}
		slices.Sort(out)
		return out
	}
	var got []string
	for _, msg := range m.contents(t) {
		got = append(got, fmt.Sprint(msg.body, "@", msg.visible))
	}
	slices.Sort(got)
	if want := in("promoted"); !slices.Equal(got, want) {
		t.Errorf("promoted %v, want %v", got, want)
	}
	got = nil
	for _, msg := range m.waiting(t) {
		got = append(got, fmt.Sprint(string(msg.Body), "@", msg.Visible))
	}
	slices.Sort(got)
	if want := in("waiting"); !slices.Equal(got, want) {
		t.Errorf("waiting %v, want %v", got, want)
	}
}

func TestServiceMatchesModel_Slow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &model{fixture: newFixture(t, delayedTopic(rapid.IntRange(1, 4).Draw(t, "segments")))}
		t.Repeat(map[string]func(*rapid.T){
			"put":     m.put,
			"edit":    m.edit,
			"cancel":  m.cancel,
			"promote": m.promoteDue,
			"advance": func(t *rapid.T) {
				m.stores.Advance(time.Duration(rapid.IntRange(1, 15).Draw(t, "seconds")) * time.Second)
			},
			"prune": func(t *rapid.T) {
				if err := m.pruneTombstones(t.Context(), m.open(t).ID(), m.stores.Millis()); err != nil {
					t.Error(err)
				}
			},
			"split": func(t *rapid.T) {
				if open := m.open(t).Open; len(open) < 8 {
					m.split(t, open[rapid.IntRange(0, len(open)-1).Draw(t, "segment")])
				}
			},
			"add shards": func(t *rapid.T) {
				if _, err := m.Catalog.AddDelayShards(t.Context(), m.open(t)); err != nil {
					t.Error(err)
				}
			},
			"": m.check,
		})
	})
}

// Callers keep ids as text.
func TestIDRoundTripsThroughText(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	id := f.put(t, entrySpec{visible: f.in(60), slots: spread(3), name: "a"})[2]
	parsed, err := queue.ParseDelayedID(id.String())
	if err != nil {
		t.Fatal(err)
	}
	if got, err := f.Get(t.Context(), topicName, parsed); err != nil || !strings.HasSuffix(string(got.Body), "-2") {
		t.Errorf("got %q, %v; want a-2", got.Body, err)
	}
}
