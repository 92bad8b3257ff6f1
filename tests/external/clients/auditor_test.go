//go:build clients

package clients

import (
	"io"
	"net/http"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// The example has these names and rules built in.
const (
	auditedTopic, auditSubscription = "mail", "audit"
	cardBody, maskedBody            = "card 1234567812345678", "card ****5678"
	forbiddenBody                   = "the password"
)

// TestAuditor runs examples/auditor, and checks what docs/guides/auditor.md says about it.
func TestAuditor(t *testing.T) {
	t.Parallel()
	server := buildServer(t)
	for name, scenario := range map[string]func(*auditFixture){
		"shorter delay behind the cursor": auditBehindCursor,
		"replaced and edited messages":    auditChanges,
		"edit during a review":            auditConcurrentEdit,
		"unreadable message":              auditUnreadable,
		"restart":                         auditRestart,
		"too late":                        auditTooLate,
		"large bodies":                    auditLargeBodies,
		"forward enforces the delay":      auditForward,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			scenario(newAuditFixture(t, server))
		})
	}
}

// auditFixture is a deployment with the guide's topic. The auditor reaches it through the gateway.
type auditFixture struct {
	*deployment
	gateway *gateway
	state   string
	auditor *program
}

func newAuditFixture(t *testing.T, server string) *auditFixture {
	t.Helper()
	d := startDeployment(t, server)
	config := client.TopicConfig{DefaultDelay: client.Seconds(time.Hour), MaxDelay: client.Seconds(time.Hour)}
	_, err := d.client.CreateTopic(t.Context(), auditedTopic, config)
	must(t, err)
	_, err = d.client.CreateSubscription(t.Context(), auditedTopic, auditSubscription, client.SubscriptionConfig{})
	must(t, err)
	return &auditFixture{deployment: d, gateway: d.startGateway(), state: filepath.Join(t.TempDir(), "auditor.db")}
}

func (f *auditFixture) startAuditor() {
	python := pythonCommand(f.t, "../../../examples/auditor/auditor.py", "--state", f.state, "--pause", "0.05")
	python.env = append(python.env, "SPILLWAY_ENDPOINT="+f.gateway.url)
	f.auditor = python.start(f.t)
}

// sendDelayed sends the bodies in one request, and returns their delayed IDs.
func (f *auditFixture) sendDelayed(topic string, delay time.Duration, bodies ...string) (ids []string) {
	f.t.Helper()
	var batch []client.Message
	for _, body := range bodies {
		batch = append(batch, client.Message{Key: []byte("k"), Body: []byte(body), Headers: map[string]string{"to": "é"}, Delay: &delay})
	}
	results, err := f.client.Produce(f.t.Context(), topic, batch, client.Guard{})
	must(f.t, err)
	for _, result := range results {
		must(f.t, result.Err)
		ids = append(ids, result.JobID())
	}
	return ids
}

func (f *auditFixture) replace(name, body string) string {
	f.t.Helper()
	result, err := f.client.ReplaceNamed(f.t.Context(), auditedTopic, name, client.Message{Body: []byte(body)})
	must(f.t, err)
	return result.JobID()
}

func (f *auditFixture) edit(id string, edit client.DelayedEdit) {
	f.t.Helper()
	_, err := f.client.EditDelayed(f.t.Context(), auditedTopic, id, edit)
	must(f.t, err)
}

func (f *auditFixture) waiting() (messages []*client.Received) {
	f.t.Helper()
	for m, err := range f.client.ListDelayed(f.t.Context(), auditedTopic) {
		must(f.t, err)
		messages = append(messages, m)
	}
	return messages
}

// awaitPasses waits until two whole passes have begun and ended, so that a repeated review would show.
func (f *auditFixture) awaitPasses() {
	f.t.Helper()
	passes := func() int { return len(f.auditor.linesAfter("pass over ")) }
	want := passes() + 3
	f.auditor.await("three passes to end", func() bool { return passes() >= want })
}

// expectOutcomes checks the IDs that the running auditor has printed for each outcome.
func (f *auditFixture) expectOutcomes(want map[string][]string) {
	f.t.Helper()
	f.awaitPasses()
	for _, outcome := range []string{"approved", "edited", "cancelled", "gone", "changed", "skipped", "failed"} {
		expectEqual(f.t, outcome, sorted(f.auditor.linesAfter(outcome+" ")), sorted(want[outcome]))
	}
}

// expectDelivered waits for the topic's messages, and checks their bodies and those of the ones reported as missed.
func (f *auditFixture) expectDelivered(approved, missed []string) {
	f.t.Helper()
	f.auditor.await("the reporter to finish", func() bool {
		return len(f.stored(auditedTopic)) >= len(approved)+len(missed) && f.unfinished(auditedTopic, auditSubscription) == 0
	})
	reported, bodies := f.auditor.linesAfter("missed "), map[bool][]string{}
	for m, err := range f.client.PeekAll(f.t.Context(), auditedTopic, client.PeekOptions{}) {
		must(f.t, err)
		isReported := slices.Contains(reported, m.ID.String())
		bodies[isReported] = append(bodies[isReported], string(m.Body))
	}
	expectEqual(f.t, "delivered without a report", sorted(bodies[false]), sorted(approved))
	expectEqual(f.t, "reported as missed", sorted(bodies[true]), sorted(missed))
}

// holdNext blocks the next matching request. The returned function waits for it, calls meanwhile, and forwards it.
func (f *auditFixture) holdNext(matches func(*request) bool) (resume func(meanwhile func())) {
	released := make(chan struct{})
	arrived := f.gateway.interceptOnce(matches, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-released:
			f.gateway.forward.ServeHTTP(w, r)
		case <-f.t.Context().Done():
		}
	}))
	return func(meanwhile func()) {
		f.t.Helper()
		f.auditor.await("the request to hold", arrived)
		meanwhile()
		close(released)
	}
}

func isEdit(r *request) bool { return r.method == http.MethodPatch }

func dueNow() client.DelayedEdit { return client.DelayedEdit{Delay: new(time.Duration(0))} }

// auditBehindCursor sends messages that sort before those already listed: between two pages, and between two passes.
func auditBehindCursor(f *auditFixture) {
	approved := f.sendDelayed(auditedTopic, time.Hour, numbered(250, "hello")...)
	onLastPage := f.sendDelayed(auditedTopic, time.Hour, forbiddenBody)
	pages := 0
	resume := f.holdNext(func(r *request) bool {
		if path.Base(r.path) == "delayed" {
			pages++
		}
		return pages == 2
	})
	f.startAuditor()
	var betweenPages []string
	resume(func() { betweenPages = f.sendDelayed(auditedTopic, 30*time.Minute, forbiddenBody) })
	f.expectOutcomes(map[string][]string{"approved": approved, "cancelled": slices.Concat(onLastPage, betweenPages)})
	if first := f.auditor.linesAfter("pass over ")[0]; !strings.HasPrefix(first, "251 ") {
		f.t.Fatalf("the first pass was over %s, so the send did not land behind its cursor", first)
	}

	// These become due by themselves. The two cards are identical, and each needs its own edit.
	ids := f.sendDelayed(auditedTopic, 10*time.Second, "hello", cardBody, cardBody, forbiddenBody)
	f.expectOutcomes(map[string][]string{
		"approved": append(approved, ids[0]), "edited": ids[1:3], "cancelled": slices.Concat(onLastPage, betweenPages, ids[3:]),
	})
	f.expectDelivered([]string{"hello", maskedBody, maskedBody}, nil)
}

// auditChanges expects one review of each version of a message, also if a sender replaces it during its review.
func auditChanges(f *auditFixture) {
	f.startAuditor()
	first, changed := f.replace("a", "hello"), f.sendDelayed(auditedTopic, time.Hour, "hello")[0]
	f.expectOutcomes(map[string][]string{"approved": {first, changed}})

	resume := f.holdNext(isEdit)
	second, third := f.replace("a", cardBody), ""
	resume(func() { third = f.replace("a", "new "+cardBody) })
	f.edit(changed, client.DelayedEdit{Body: []byte(cardBody)})
	named := f.replace("b", "named")
	f.expectOutcomes(map[string][]string{"approved": {first, changed, named}, "gone": {second}, "edited": {third, changed}})

	f.edit(changed, client.DelayedEdit{Headers: map[string]string{"to": "another"}})
	f.expectOutcomes(map[string][]string{"approved": {first, changed, named, changed}, "gone": {second}, "edited": {third, changed}})
	for _, id := range []string{third, changed, named} {
		f.edit(id, dueNow())
	}
	f.expectDelivered([]string{"new " + maskedBody, maskedBody, "named"}, nil)
}

// auditConcurrentEdit expects the auditor to keep an edit that arrives between its listing and its own edit.
func auditConcurrentEdit(f *auditFixture) {
	resume := f.holdNext(isEdit)
	ids := f.sendDelayed(auditedTopic, time.Hour, cardBody)
	f.startAuditor()
	resume(func() { f.edit(ids[0], client.DelayedEdit{Body: []byte("corrected " + cardBody)}) })
	f.expectOutcomes(map[string][]string{"changed": ids, "edited": ids})
	f.edit(ids[0], dueNow())
	f.expectDelivered([]string{"corrected " + maskedBody}, nil)
}

// auditUnreadable expects a pass to continue after a damaged entry.
func auditUnreadable(f *auditFixture) {
	const damaged = "1-0123456789abcdef-0"
	ids := f.sendDelayed(auditedTopic, time.Hour, forbiddenBody)
	isList := func(r *request) bool { return path.Base(r.path) == "delayed" }
	f.gateway.interceptOnce(isList, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"messages":[{"delayed_id":"`+damaged+`","visible_at":"2027-01-01T00:00:00.000Z","size":0,`+
			`"error":{"code":"corrupt","message":"damaged"}}]}`)
	}))
	f.startAuditor()
	f.expectOutcomes(map[string][]string{"cancelled": ids})
	expectEqual(f.t, "unreadable", f.auditor.linesAfter("unreadable "), []string{damaged})
}

// auditRestart stops the auditor, and then kills it between an approval and its edit.
func auditRestart(f *auditFixture) {
	before := f.sendDelayed(auditedTopic, time.Hour, "due", "waiting", "first "+cardBody)
	f.startAuditor()
	f.expectOutcomes(map[string][]string{"approved": before[:2], "edited": before[2:]})
	f.auditor.stop()

	during := f.sendDelayed(auditedTopic, 30*time.Minute, cardBody, forbiddenBody)
	editing := f.gateway.interceptOnce(isEdit, hang())
	f.startAuditor()
	f.auditor.await("the edit", editing)
	must(f.t, f.auditor.cmd.Process.Kill())
	f.auditor.wait()
	wait.For(f.t, "the claims to end", func() bool {
		return !slices.ContainsFunc(f.gateway.received(isClaim), func(r *request) bool { return !r.finished.Load() })
	})

	f.edit(before[0], dueNow())
	f.sendDelayed(auditedTopic, time.Millisecond, "unseen "+forbiddenBody)
	wait.For(f.t, "the due messages to leave the list", func() bool { return len(f.waiting()) == 4 })
	f.startAuditor()
	f.expectOutcomes(map[string][]string{"edited": during[:1], "cancelled": during[1:]})
	f.expectDelivered([]string{"due"}, []string{"unseen " + forbiddenBody})
}

// auditTooLate expects a report of each message that gets past a running auditor.
func auditTooLate(f *auditFixture) {
	f.startAuditor()
	resume := f.holdNext(isEdit)
	late := f.sendDelayed(auditedTopic, time.Hour, cardBody, forbiddenBody, "hello")
	resume(func() {
		f.edit(late[0], dueNow())
		f.edit(late[1], dueNow())
		f.expectDelivered(nil, []string{cardBody, forbiddenBody})
	})
	f.expectOutcomes(map[string][]string{"gone": late[:2], "approved": late[2:]})

	f.sendDelayed(auditedTopic, 0, "hello") // the approval of the same body does not cover it
	f.expectDelivered(nil, []string{cardBody, forbiddenBody, "hello"})
}

// auditLargeBodies expects a body that is too large to list or to edit to be reported, and not to block later messages.
func auditLargeBodies(f *auditFixture) {
	producer, err := client.NewProducer(f.client, auditedTopic, client.ProducerOptions{})
	must(f.t, err)
	padding := strings.Repeat(" ", 2<<20)
	bodies := []string{strings.Repeat(padding, 5), cardBody + padding, padding}
	var ids []string
	for _, body := range bodies {
		result, err := producer.SendSync(f.t.Context(), client.Message{Body: []byte(body)})
		must(f.t, err)
		ids = append(ids, result.JobID())
	}
	must(f.t, producer.Close(f.t.Context()))
	f.startAuditor()
	for i, outcome := range []string{"skipped", "failed", "approved"} {
		f.auditor.awaitOutput(outcome + " " + ids[i])
	}
	for _, id := range ids {
		f.edit(id, dueNow())
	}
	f.auditor.await("the reporter to finish", func() bool {
		return len(f.waiting()) == 0 && f.unfinished(auditedTopic, auditSubscription) == 0
	})
	expectValue(f.t, "reported as missed", len(f.auditor.linesAfter("missed ")), 2)
}

// auditForward expects a forwarded message to wait for the whole default delay, whatever delay its sender has chosen.
func auditForward(f *auditFixture) {
	ctx := f.t.Context()
	_, err := f.client.CreateTopic(ctx, "incoming", client.TopicConfig{Delays: client.Of(client.DelaysAllowed)})
	must(f.t, err)
	_, err = f.client.CreateSubscription(ctx, "incoming", "hold", client.SubscriptionConfig{Ordering: client.Of(client.OrderingKey)})
	must(f.t, err)
	earliest := time.Now().Add(time.Hour).Truncate(time.Millisecond)
	f.sendDelayed("incoming", 0, "hello")
	f.sendDelayed("incoming", time.Millisecond, cardBody)
	_, err = f.client.SetTrigger(ctx, "incoming", "hold", client.TriggerConfig{Forward: &client.Forward{Topic: auditedTopic}})
	must(f.t, err)
	wait.For(f.t, "the forwarded messages", func() bool { return len(f.waiting()) == 2 })

	ids := map[string]string{}
	for _, m := range f.waiting() {
		if m.Visible.Before(earliest) {
			f.t.Errorf("%q is due at %s, before %s", m.Body, m.Visible, earliest)
		}
		ids[string(m.Body)] = m.DelayedID
	}
	f.startAuditor()
	f.expectOutcomes(map[string][]string{"approved": {ids["hello"]}, "edited": {ids[cardBody]}})
	for _, id := range ids {
		f.edit(id, dueNow())
	}
	f.expectDelivered([]string{"hello", maskedBody}, nil)
}
