//go:build clients

package clients

import (
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func ownerScenarios() []scenario {
	return []scenario{
		{name: "owners spread", run: spreadOverServers},
		{name: "owner followed", run: followOwner},
		{name: "owner dead", run: deadOwner},
		{name: "owner restarted", run: restartedOwner},
		{name: "owner behind a balancer", run: ownerBehindBalancer},
		{name: "owner has the poll", run: endPollAtItsServer},
	}
}

// ownerFleet is two gateways that pose as the servers "0" and "1" of a deployment with topic ownership.
type ownerFleet struct {
	*fixture
	gateways  [2]*gateway
	ids       [2]atomic.Value // strings
	owner     atomic.Value    // a string
	endpoints string
	sent      int
}

func startOwnerFleet(f *fixture) *ownerFleet {
	f.create(workerTopic, client.SubscriptionConfig{})
	o := &ownerFleet{fixture: f}
	o.owner.Store("")
	for i := range o.gateways {
		g := f.startGateway()
		o.gateways[i] = g
		o.ids[i].Store(strconv.Itoa(i))
		g.setRule(func(*request) http.Handler {
			return withHeader(wire.HeaderServer, o.ids[i].Load().(string), withHeader(wire.HeaderOwner, o.owner.Load().(string), g.forward))
		})
	}
	o.endpoints = o.gateways[0].url + "," + o.gateways[1].url
	return o
}

// send stores one message, and returns the index of the gateway that received the last attempt.
func (o *ownerFleet) send(producer *program) int {
	o.sent++
	producer.writeLines(numbered(1, "a"))
	producer.await("a stored message", func() bool { return len(o.stored(workerTopic)) == o.sent })
	first, second := o.gateways[0].received(isProduce), o.gateways[1].received(isProduce)
	if len(first) == 0 || len(second) > 0 && second[len(second)-1].at.After(first[len(first)-1].at) {
		return 1
	}
	return 0
}

// startAtOwner starts a producer, and gives the topic to the server at which the producer did not start.
func (o *ownerFleet) startAtOwner() (producer *program, home, owner int) {
	producer = o.worker.start(o.t, "produce", o.endpoints)
	home = o.send(producer)
	owner = 1 - home
	o.owner.Store(strconv.Itoa(owner))
	o.sendUntil(producer, owner)
	return producer, home, owner
}

func (o *ownerFleet) sendUntil(producer *program, gateway int) {
	producer.await("a request to the owner", func() bool { return o.send(producer) == gateway })
}

func (o *ownerFleet) expectRoutes(producer *program, want ...int) {
	o.t.Helper()
	var got []int
	for range want {
		got = append(got, o.send(producer))
	}
	if !slices.Equal(got, want) {
		o.t.Errorf("the messages went to the gateways %v, want %v", got, want)
	}
}

// spreadOverServers starts producers until each server has had one.
func spreadOverServers(t *testing.T, f *fixture) {
	o := startOwnerFleet(f)
	used := map[int]bool{}
	for range 30 {
		producer := f.worker.start(t, "produce", o.endpoints)
		used[o.send(producer)] = true
		producer.expectExit(0)
		if len(used) == len(o.gateways) {
			return
		}
	}
	t.Error("all producers chose the same server")
}

// followOwner expects a producer to stay with the owner until a response no longer names it.
func followOwner(_ *testing.T, f *fixture) {
	o := startOwnerFleet(f)
	producer, home, owner := o.startAtOwner()
	o.expectRoutes(producer, owner, owner)
	o.owner.Store("")
	o.expectRoutes(producer, owner, home, home)
	producer.expectExit(0)
}

// deadOwner lets the other server keep naming an owner that no longer responds.
func deadOwner(t *testing.T, f *fixture) {
	o := startOwnerFleet(f)
	producer, home, owner := o.startAtOwner()
	o.gateways[owner].intercept(anyRequest, disconnect())
	o.expectRoutes(producer, home)
	attempts := len(o.gateways[owner].received(isProduce))
	o.expectRoutes(producer, home, home, home)
	if more := len(o.gateways[owner].received(isProduce)) - attempts; more > 0 {
		t.Errorf("the producer tried the dead owner %d more times", more)
	}
	producer.expectExit(0)
}

// restartedOwner gives the topic to a server whose ID has changed since the producer started.
func restartedOwner(t *testing.T, f *fixture) {
	o := startOwnerFleet(f)
	producer := f.worker.start(t, "produce", o.endpoints)
	owner := 1 - o.send(producer)
	o.ids[owner].Store("restarted")
	o.owner.Store("restarted")
	o.sendUntil(producer, owner)
	producer.expectExit(0)
}

// ownerBehindBalancer lets another server respond at the address that has led to the owner so far.
func ownerBehindBalancer(_ *testing.T, f *fixture) {
	o := startOwnerFleet(f)
	producer, home, balancer := o.startAtOwner()
	o.ids[balancer].Store("another")
	o.expectRoutes(producer, balancer, home, home)
	producer.expectExit(0)
}

// endPollAtItsServer stops a consumer whose topic moves to another server while its poll waits.
func endPollAtItsServer(t *testing.T, f *fixture) {
	o := startOwnerFleet(f)
	// Each server names the other one as the owner, so every response changes the route.
	for i, g := range o.gateways {
		g.intercept(anyRequest, withHeader(wire.HeaderServer, strconv.Itoa(i), withHeader(wire.HeaderOwner, strconv.Itoa(1-i), g.forward)))
	}
	isOpen := func(r *request) bool { return isLongPoll(r) && !r.finished.Load() }
	// A short poll could end by itself before the consumer ends it.
	consumer := f.workerWith(settings{"concurrency": workerConcurrency, "wait": 20}).start(t, "consume", o.endpoints, f.handlerURL)
	consumer.await("a long poll", func() bool { return len(o.gateways[0].received(isOpen))+len(o.gateways[1].received(isOpen)) > 0 })
	// The first request to end the poll overtakes it, so that the consumer sends a second one after the route has changed.
	for i, g := range o.gateways {
		notYet := page{http.StatusOK, wire.MediaTypeJSON, `{"ended":false}`}
		g.interceptOnce(isEndPoll, withHeader(wire.HeaderServer, strconv.Itoa(i), withHeader(wire.HeaderOwner, strconv.Itoa(1-i), notYet)))
	}
	f.stopConsumer(consumer)
	ends := 0
	for _, g := range o.gateways {
		for _, end := range g.received(isEndPoll) {
			ends++
			isEnded := func(r *request) bool { return strings.HasSuffix(end.path, "/"+r.header.Get(wire.HeaderPollID)) }
			if len(g.received(isEnded)) == 0 {
				t.Errorf("%s went to a server that does not have the poll", end.path)
			}
		}
	}
	if ends == 0 {
		t.Error("the consumer did not end its poll")
	}
}
