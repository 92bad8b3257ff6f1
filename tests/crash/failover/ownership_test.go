//go:build postgres

package failover

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/tests/crash/linearizability"
	"github.com/spillway-mq/spillway/tests/support/history"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/servers"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// singleSenders is how many producers of single messages keep forwarded groups in flight.
const singleSenders = 8

// ownerFaults returns the faults that hit the owner of a topic. Each first waits for a forwarded group.
func (k *killLoop) ownerFaults() []func() {
	return []func(){
		k.killOwner, k.freezeOwner,
		func() { k.isolateOwner(false) }, func() { k.isolateOwner(true) },
		func() { k.disturbCalls(dropResponse) }, func() { k.disturbCalls(deliverLate) },
	}
}

// awaitCalls waits until owners have served n more calls of a kind.
func (c *cluster) awaitCalls(kind callKind, n int) {
	want := c.network.servedCalls()[kind] + n
	wait.For(c.t, fmt.Sprintf("owners to serve %d calls of the kind %v", n, kind), func() bool { return c.network.servedCalls()[kind] >= want })
}

// nextAppend returns the next call that forwards a group, while that call is in flight.
func (c *cluster) nextAppend() peerCall {
	calls := make(chan peerCall, 1)
	c.network.setRule(func(call peerCall) callFault {
		if call.method == ownership.MethodAppend && len(calls) == 0 {
			calls <- call
		}
		return noFault
	})
	defer c.network.setRule(nil)
	select {
	case call := <-calls:
		return call
	case <-time.After(wait.Limit):
		c.t.Fatal("no group is forwarded")
		return peerCall{}
	}
}

// busyOwner returns an owner at a random moment of its commit of a forwarded group.
func (k *killLoop) busyOwner() *process.Server {
	owner := k.nextAppend().recipient
	time.Sleep(time.Duration(k.rng.Int64N(int64(5 * time.Millisecond))))
	return owner
}

// killOwner restarts an owner only after the others have worked without it.
func (k *killLoop) killOwner() {
	owner := k.busyOwner()
	owner.Kill()
	k.awaitServiceWithout(owner)
	owner.Start()
}

// freezeOwner resumes an owner after the others have committed the groups that they had sent to it.
func (k *killLoop) freezeOwner() {
	owner := k.busyOwner()
	k.signal(owner, syscall.SIGSTOP)
	k.awaitServiceWithout(owner)
	k.signal(owner, syscall.SIGCONT)
}

// takeoverTime is how long a server may wait for an owner before it commits by itself.
const takeoverTime = 2 * time.Second

func (k *killLoop) awaitServiceWithout(owner *process.Server) {
	k.excluded.Store(owner)
	time.Sleep(takeoverTime)
	k.awaitService(k.clients)
	k.excluded.Store(nil)
}

// isolateOwner drops the calls to an owner, and with twoWay also those from it. All servers must keep working meanwhile.
func (k *killLoop) isolateOwner(twoWay bool) {
	var owner atomic.Pointer[ownership.ServerID]
	k.network.setRule(func(call peerCall) callFault {
		if call.method == ownership.MethodAppend {
			owner.CompareAndSwap(nil, &call.to)
		}
		if id := owner.Load(); id != nil && (call.to == *id || twoWay && call.from == *id) {
			return dropRequest
		}
		return noFault
	})
	defer k.network.setRule(nil)
	wait.For(k.t, "a forwarded group to be dropped", func() bool { return owner.Load() != nil })
	time.Sleep(takeoverTime)
	k.awaitLoad()
	k.awaitService(k.clients)
}

// disturbCalls injects a fault into calls until owners have served several such groups. Pings pass, so that the senders keep
// returning to the owners.
func (c *cluster) disturbCalls(fault callFault) {
	c.network.setRule(func(call peerCall) callFault {
		if call.method == ownership.MethodPing {
			return noFault
		}
		return fault
	})
	defer c.network.setRule(nil)
	c.awaitCalls(callKind{ownership.MethodAppend, fault}, 5)
}

// testGroupStoredTwice shows that the faults and the check of the kill loop detect a forwarded group that is stored twice.
func testGroupStoredTwice(t *testing.T) {
	c := startCluster(t, buildWithoutGroupIdentity(t), servers.Postgres(t).URL(), 3, newPeerNetwork())
	clients := c.newClients(1)
	clients.StartSingleMessages(t.Context(), singleSenders)
	c.disturbCalls(dropResponse)
	clients.Stop()
	recorder := &linearizability.ErrorRecorder{TB: t}
	clients.CheckHistory(t.Context(), recorder, history.Options{Tolerance: clockTolerance, Dir: t.TempDir()}, "")
	if report := recorder.Report(); !strings.Contains(report, "the log model rejects") {
		t.Errorf("the model of the log did not detect the duplicates; the check reported:\n%s", report)
	}
}

// buildWithoutGroupIdentity builds a server that commits a forwarded group under another identity than its sender would.
func buildWithoutGroupIdentity(t *testing.T) string {
	must := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	original, err := filepath.Abs("../../../internal/core/produce/peer_serve.go")
	must(err)
	source, err := os.ReadFile(original)
	must(err)
	const line = "call.Requests[i].batch = data\n"
	if bytes.Count(source, []byte(line)) != 1 {
		t.Fatalf("%s must contain %q once", original, line)
	}
	source = bytes.Replace(source, []byte(line), []byte(line+"if call.Requests[i].Borrowed { call.Requests[i].Producer.ID += `x` }\n"), 1)
	patched, overlay := filepath.Join(t.TempDir(), "patched.go"), filepath.Join(t.TempDir(), "overlay.json")
	must(os.WriteFile(patched, source, 0o600))
	replacements, err := json.Marshal(map[string]map[string]string{"Replace": {original: patched}})
	must(err)
	must(os.WriteFile(overlay, replacements, 0o600))
	return process.Build(t, "-overlay", overlay, "github.com/spillway-mq/spillway/cmd/spillway")
}
