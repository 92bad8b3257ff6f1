package sim

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A call between instances travels as a request, like a store call. When it arrives, the owner serves it in an op of its
// own, whose store calls meet the usual faults.

// peerCall is the content of a request to another instance.
type peerCall struct {
	to     ownership.ServerID
	method ownership.Method
	body   []byte
	// secondHop is set if the sender was serving a call itself.
	secondHop bool
	// responseLost makes the call fail after the owner has served it.
	responseLost bool
	arrivals     int
}

// servingKey marks the context of an op that serves a call.
type servingKey struct{}

// peerNet is an instance's connection to the other instances.
type peerNet struct {
	peers *peers
	inst  *instance
}

func (n peerNet) send(ctx context.Context, to ownership.ServerID, method ownership.Method, body []byte) ([]byte, error) {
	r := &request{
		inst: n.inst, name: "call " + string(method), key: to, write: true,
		call: &peerCall{to: to, method: method, body: bytes.Clone(body), secondHop: ctx.Value(servingKey{}) != nil},
	}
	return send(ctx, n.peers.w.net, r, func(bool) ([]byte, error) { return nil, n.peers.deliver(r) })
}

// handle decides what happens to a call that has been sent.
func (p *peers) handle(r *request) {
	w, fault := p.w, p.drawFault()
	if r.call.secondHop {
		w.violation("one hop", "%s is made on behalf of another server", r)
	}
	w.logf("%s: fault %s", r, faultNames[fault])
	w.count(fmt.Sprintf("%s calls with fault %s", r.call.method, faultNames[fault]))
	w.net.setStage(r, accepted)
	if fault != none && r.call.method == ownership.MethodAppend {
		p.contested = true
	}
	switch {
	case p.cut[direction{r.inst, p.byID[r.call.to]}]:
		w.count("calls blocked by a partition")
		w.queueLate(r) // the sender has to time out, and the call may arrive after the partition
		return
	case fault == refused:
		w.net.setResponse(r, nil, requestError(r, queue.KindUnavailable))
		return
	case fault == late:
		w.net.setResponse(r, nil, lostResponse(r))
		p.delay(r)
		return
	case fault == lost:
		r.call.responseLost = true
	case fault == doubled:
		// The real transport rejects a replay, so a response always comes from the only copy that was served.
		r.call.responseLost = true
		w.queueLate(r)
	}
	if err := p.deliver(r); err != nil {
		w.net.setResponse(r, nil, err)
		return
	}
	if !w.timing.published() && w.rng.IntN(2) == 0 {
		w.serveAhead(opLabel(w.opCount)) // otherwise most calls would time out
	}
}

func (p *peers) drawFault() faultKind {
	w := p.w
	if w.healed.Load() || w.rng.IntN(100) >= p.faultChance {
		return none
	}
	fault := []faultKind{refused, lost, late, doubled}[w.rng.IntN(4)]
	w.faults++
	if w.disabled(faultNames[fault]) || slices.Contains(w.opts.Skip, w.faults) {
		return none
	}
	return fault
}

// delay lets a call arrive late: at once to race with the sender's own attempt, a few steps later, or many steps later.
func (p *peers) delay(r *request) {
	switch p.w.rng.IntN(3) {
	case 0:
		_ = p.deliver(r) // the sender already has an error
	case 1:
		p.w.queueLate(r)
	default:
		p.held = append(p.held, r)
	}
}

// deliverHeld delivers the oldest call that has been held back, however long ago it was sent.
func (p *peers) deliverHeld() bool {
	if len(p.held) == 0 {
		return false
	}
	r := p.held[0]
	p.held = p.held[1:]
	return p.deliver(r) == nil
}

// deliver starts the op that serves a call. It fails if the call cannot reach the owner.
func (p *peers) deliver(r *request) error {
	w, call, owner := p.w, r.call, p.byID[r.call.to]
	if owner.dead {
		w.count("calls to a dead owner")
	}
	if owner.dead || p.cut[direction{r.inst, owner}] {
		return requestError(r, queue.KindUnavailable)
	}
	if w.database != nil && !w.database.admitCall(r.inst, owner) {
		return requestError(r, queue.KindUnavailable)
	}
	p.noteCall(r)
	call.arrivals++
	if call.arrivals > 1 {
		w.count("calls that arrive twice")
	}
	if time.Since(r.since) > 2*time.Minute {
		w.count("calls that arrive minutes late")
	}
	body := bytes.Clone(call.body)
	if m := w.opts.Mutation; m != nil && m.Calls != nil {
		body = m.Calls(call.method, body)
	}
	var response []byte
	w.begin(owner, fmt.Sprintf("serve-%s for %s", call.method, r.label), func(ctx context.Context) (err error) {
		owner.awaitResume()
		w.awaitToken()
		response, err = p.handler(owner)(context.WithValue(ctx, servingKey{}, true), call.method, body)
		return err
	}, func(o *op) { p.respond(o, r, response) })
	p.serving[w.ops[len(w.ops)-1]] = r
	return nil
}

// respond sends the result of an owner's op back, if the sender is still waiting for it.
func (p *peers) respond(o *op, r *request, response []byte) {
	w := p.w
	delete(p.serving, o)
	synctest.Wait() // finishing an op cancels its context, and the sender may be giving up because of that
	switch {
	case !w.net.isParkedAt(r, accepted):
		w.count("calls served after their sender gave up")
	case p.cut[direction{o.inst, r.inst}]:
		w.count("responses blocked by a partition")
	case o.killed || r.call.responseLost:
		w.net.setResponse(r, nil, lostResponse(r))
	default:
		w.count(fmt.Sprintf("%s calls with a response", r.call.method))
		w.net.setResponse(r, response, o.err)
	}
}

// togglePartition ends the current partition, or cuts an instance off from the others in one direction or in both.
func (p *peers) togglePartition() {
	w := p.w
	if len(p.cut) > 0 || w.rng.IntN(2) == 0 || w.disabled("partition") {
		clear(p.cut)
		w.logf("all instances can reach each other")
		return
	}
	isolated, kind := pick(w.load, w.instances), pick(w.load, []string{"inbound", "outbound", "two-way"})
	for _, other := range w.instances {
		p.cut[direction{other, isolated}] = kind != "outbound"
		p.cut[direction{isolated, other}] = kind != "inbound"
	}
	w.count(kind + " partitions")
	w.logf("i%d is cut off: %s", isolated.number, kind)
}

// disturbOwner resumes a frozen instance, or injects a fault into an owner while it serves a call.
func (p *peers) disturbOwner() bool {
	w := p.w
	if i := pick(w.load, w.instances); i.frozen {
		w.resume(i)
		return true
	}
	at := slices.IndexFunc(w.ops, func(o *op) bool { return p.serving[o] != nil && !o.killed && !o.inst.frozen && !o.inst.retired })
	if at < 0 || w.disabled("process") {
		return false
	}
	switch o, n := w.ops[at], w.rng.IntN(4); {
	case n == 0 && !w.disabled("kill"):
		w.count("owners killed during a call")
		w.replace(o.inst)
	case n == 1 && !w.disabled("freeze"):
		w.count("owners frozen during a call")
		w.freeze(o.inst)
	default:
		w.count("connections closed during a call")
		w.logf("%s loses its connection", o.label)
		p.serving[o].call.responseLost = true
		o.cancel()
	}
	return true
}

// cancelForwardedClaim lets a client leave while an owner serves its claim.
func (p *peers) cancelForwardedClaim() bool {
	w := p.w
	for _, serving := range w.ops {
		r := p.serving[serving]
		if r == nil || r.call.method != ownership.MethodClaim {
			continue
		}
		if at := slices.IndexFunc(w.ops, func(o *op) bool { return o.label == r.label }); at >= 0 {
			w.logf("%s is canceled by its client", r.label)
			w.ops[at].cancel()
			return true
		}
	}
	return false
}

// heal ends the partition, and lets the calls that were held back arrive with the other late requests.
func (p *peers) heal() {
	clear(p.cut)
	for _, r := range p.held {
		p.w.queueLate(r)
	}
}
