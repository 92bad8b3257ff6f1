//go:build clients

package clients

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func pollingScenarios() []scenario {
	return []scenario{
		{name: "poll pause", run: pollPause, cli: true},
		{name: "long polls before the poll pause", run: longPollsBeforePollPause, cli: true},
		{name: "poll pause with explicit wait", run: pollPauseWithExplicitWait},
	}
}

const announcedPause = 500 * time.Millisecond

// startPausingGateway returns a gateway that announces a poll pause, as a deployment on Lambda does.
func (d *deployment) startPausingGateway() *gateway {
	g := d.startGateway()
	g.intercept(isClaim, withHeader(wire.HeaderPollPause, fmt.Sprint(announcedPause.Seconds()), g.forward))
	return g
}

// pollPause follows a consumer with default settings through a quiet period, messages, and the end of the announcement.
func pollPause(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	g := f.startPausingGateway()
	consumer := f.workerWith(settings{}).start(t, "consume", g.url, f.handlerURL)
	f.expectWorking(consumer)

	// Pauses that kept doubling beyond the announced one would not fit this many polls into wait.Limit.
	const rampUp, steady = 5, 8
	before := len(g.received(isClaim))
	quiet := g.await(consumer, before+rampUp+steady, isClaim)[before+rampUp:]
	for i, poll := range quiet[1:] {
		gap := poll.at.Sub(quiet[i].at)
		if isLongPoll(poll) || gap < announcedPause-10*time.Millisecond { // timers round to milliseconds
			t.Fatalf("a quiet poll has wait=%v after %v, want wait=0 after at least %v", poll.claim.Wait, gap, announcedPause)
		}
	}

	before = len(g.received(isLongPoll))
	f.send("a first", "b second") // each message halves the pause, and two end it
	f.handle(consumer, 2)
	if got := g.await(consumer, before+1, isLongPoll)[before].claim.Wait; got != announcedPause.Seconds() {
		t.Errorf("the poll after two messages has wait=%v, want %v", got, announcedPause.Seconds())
	}

	g.setRule(nil)
	withdrawn := time.Now()
	g.await(consumer, 1, func(r *request) bool { return r.at.After(withdrawn) && r.claim.Wait > announcedPause.Seconds() })
	consumer.stop()
}

// longPollsBeforePollPause checks that a consumer ignores the pause until it has been idle for the announced time.
func longPollsBeforePollPause(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	g := f.startGateway()
	endSoon := g.forwardWith("wait", "0.1") // the consumer's own polls would take up to 10 seconds each
	announce := func(after string) {
		g.intercept(isClaim, withHeader(wire.HeaderPollPauseAfter, after, withHeader(wire.HeaderPollPause, fmt.Sprint(announcedPause.Seconds()), endSoon)))
	}
	announce("3600")
	consumer := f.workerWith(settings{}).start(t, "consume", g.url, f.handlerURL)
	g.await(consumer, 1, isLongPoll)
	f.expectWorking(consumer)
	for _, poll := range g.await(consumer, 2, isLongPoll) {
		if poll.claim.Wait <= announcedPause.Seconds() {
			t.Fatalf("a poll has wait=%v, want the consumer's default", poll.claim.Wait)
		}
	}

	announce("0.001")
	idle := time.Now()
	g.await(consumer, 3, func(r *request) bool { return r.at.After(idle) && isClaim(r) && !isLongPoll(r) })
	consumer.stop()
}

func pollPauseWithExplicitWait(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	g := f.startPausingGateway()
	consumer := f.workerWith(settings{"wait": 1}).start(t, "consume", g.url, f.handlerURL)
	for _, poll := range g.await(consumer, 3, isClaim) {
		if poll.claim.Wait != 1 {
			t.Errorf("a poll has wait=%v, want the consumer's setting of 1", poll.claim.Wait)
		}
	}
	consumer.stop()
}
