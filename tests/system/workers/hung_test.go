package workers

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

var (
	ordered = wire.SubscriptionConfig{Ordering: new("key")}
	limited = wire.SubscriptionConfig{MaxInFlightPerKey: new(1)}
)

func overdue(messages ...wire.Message) wire.ExtendRequest {
	return wire.ExtendRequest{Receipts: receiptsOf(messages...), VisibilityTimeout: new(600.0), Overdue: true}
}

// offsetOf shortens a message ID.
func offsetOf(id string) string { return id[strings.LastIndexByte(id, '-')+1:] }

// describe lists problems as "SEVERITY CODE MESSAGES", with the offset of their message.
func describe(problems []wire.Problem) (list []string) {
	for _, p := range problems {
		text := fmt.Sprint(p.Severity, " ", p.Code, " ", p.Messages)
		if p.Message != nil {
			text += " @" + offsetOf(p.Message.ID)
		}
		list = append(list, text)
	}
	return list
}

func (f *fixture) problems() []wire.Problem {
	f.T.Helper()
	return call[wire.Subscription](f, "GET", subscription, nil).Status.Problems
}

func handlerState(id, behind string, overdue bool) string {
	switch {
	case overdue:
		return offsetOf(id) + ":overdue"
	case behind != "":
		return offsetOf(id) + ":behind-" + offsetOf(behind)
	}
	return offsetOf(id)
}

// pending lists the pending messages by their offsets, in pages of two. It also compares each with its own status.
func (f *fixture) pending() (list []string) {
	f.T.Helper()
	for cursor := ""; ; {
		page := call[wire.PendingList](f, "GET", subscription+"/pending?limit=2"+cursor, nil)
		for _, m := range page.Messages {
			list = append(list, handlerState(m.ID, m.Behind, m.Overdue))
			if own := call[wire.MessageStatus](f, "GET", subscription+"/messages/"+m.ID, nil); own.State == wire.PendingInFlight {
				f.want("its own status", handlerState(own.ID, own.Behind, own.Overdue), list[len(list)-1])
			}
		}
		if page.NextCursor == "" {
			return list
		}
		cursor = "&cursor=" + page.NextCursor
	}
}

func (f *fixture) change(action string, m wire.Message) {
	f.T.Helper()
	f.want(action, call[wire.PendingResult](f, "POST", subscription+"/pending", wire.PendingRequest{Action: action, IDs: []string{m.ID}}).Changed, 1)
}

func TestOverdueHandlerIsAProblemUntilItsClaimEnds(t *testing.T) {
	for name, end := range map[string]func(*fixture, wire.Message){
		"ack": func(f *fixture, m wire.Message) { f.ack(m) },
		"release and redelivery": func(f *fixture, m wire.Message) {
			f.settle("/release", wire.ReleaseRequest{Receipts: receiptsOf(m), Delay: new(0.0)})
			f.want("redelivered", len(f.claim(1)), 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, true, wire.SubscriptionConfig{}, func(f *fixture) {
				f.send("abc")
				jobs := f.claim(3)
				for range 2 {
					f.want("report", f.settle("/extend", overdue(jobs[1])), "[ok]")
				}
				f.extend(jobs...)
				const want = "[warning handler_overdue 1 @1]"
				f.want("the subscription's problems", describe(f.problems()), want)
				f.want("the job queue's", describe(call[wire.JobQueueStatus](f, "GET", topic+"/job-queue", nil).Problems), want)
				f.want("the overview's", describe(call[wire.Overview](f, "GET", "/v1/overview", nil).Rows[0].Problems), "[warning handler_overdue 1]")
				f.want("pending", f.pending(), "[0 1:overdue 2]")
				end(f, jobs[1])
				f.want("a report afterwards", f.settle("/extend", overdue(jobs[1])), "[claim_lost]")
				f.want("problems afterwards", describe(f.problems()), "[]")
			})
		})
	}
}

func TestOverdueProblemNamesTheMessageAndItsConsumer(t *testing.T) {
	simulate(t, true, ordered, func(f *fixture) {
		f = f.on()
		f.send("aaa")
		jobs := f.claim(3)
		f.settle("/extend", overdue(jobs[0]))
		p := f.problems()[0]
		f.want("cause", p.Cause, "The handler of message "+jobs[0].ID+" has ignored its timeout, and keeps the message and a slot of its consumer. "+
			`It holds back 2 later messages of its key in the same consumer. Its consumer is "worker-1".`)
		f.want("the advice for a job queue", []bool{strings.Contains(p.Action, "pending dead-letter"), strings.Contains(p.Action, "skip")}, "[true false]")
	})
}

func TestHandlersThatHaveReturnedDoNotDisplaceOneThatHangs(t *testing.T) {
	simulate(t, false, wire.SubscriptionConfig{}, func(f *fixture) {
		f.send(strings.Repeat("a", 302))
		f.settle("/extend", overdue(f.claim(1)...))
		for range 3 {
			late := f.claim(100)
			f.settle("/extend", overdue(late...))
			f.ack(late...)
		}
		f.settle("/extend", overdue(f.claim(1)...))
		f.want("pending", f.pending(), "[0:overdue 301:overdue]")
	})
}

func TestReportOfAnOverdueHandlerSucceedsOnlyIfItIsStored(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		testsys.Simulate(t, system.Deps{Profile: testsys.Profile(t)}, func(s *testsys.System) {
			f := &fixture{System: s}
			call[wire.JobQueue](f, "PUT", topic+"/job-queue", struct{}{})
			f.send("a")
			report := overdue(f.claim(1)...)
			if w := f.on(testsys.WithFaults(plan)).request("POST", subscription+"/extend", report); !strings.Contains(w.Body.String(), `"ok":true`) {
				f.want("the repeat", f.settle("/extend", report), "[ok]")
			}
			plan.Release()
			f.want("pending", f.pending(), "[0:overdue]")
		})
	})
}

func TestInvalidReportOfAnOverdueHandlerIsRefused(t *testing.T) {
	simulate(t, false, wire.SubscriptionConfig{}, func(f *fixture) {
		f.send("a")
		receipts := receiptsOf(f.claim(1)...)
		for _, in := range []wire.ExtendRequest{{}, {Check: true}, {VisibilityTimeout: new(60.0), CountDelivery: new(false)}} {
			in.Receipts, in.Overdue = receipts, true
			f.want("status", f.request("POST", subscription+"/extend", in).Code, http.StatusBadRequest)
		}
	})
}

func TestKeyMovesOnOnceAnOperatorEndsItsHungMessage(t *testing.T) {
	for name, c := range map[string]struct {
		jobQueue, cancelled bool
		action, state       string
	}{
		"skip":                           {action: wire.ActionSkip},
		"dead letter":                    {action: wire.ActionDeadLetter},
		"dead letter of a job":           {jobQueue: true, action: wire.ActionDeadLetter, state: wire.JobDeadLettered},
		"dead letter of a cancelled job": {jobQueue: true, cancelled: true, action: wire.ActionDeadLetter, state: wire.JobCancelled},
	} {
		for rule, config := range map[string]wire.SubscriptionConfig{"ordered": ordered, "limited": limited} {
			t.Run(name+"/"+rule, func(t *testing.T) {
				simulate(t, c.jobQueue, config, func(f *fixture) {
					f.send("aab")
					claimed := f.claim(3) // a limit leaves the second one out
					hung, others := claimed[0], claimed[1:]
					f.send("a")
					f.settle("/extend", overdue(hung))
					if c.cancelled {
						call[wire.CancelResult](f, "POST", topic+"/jobs/"+hung.ID+"/cancel", nil)
						f.want("extension of the cancelled job", f.extend(hung), "[cancelled]")
					}
					f.want("problems, claimable", []any{describe(f.problems()), len(f.claim(3))}, "[[warning handler_overdue 1 @0] 0]")

					f.change(c.action, hung)
					f.want("extensions", f.extend(claimed...), "[claim_lost"+strings.Repeat(" ok", len(others))+"]")
					f.want("problems, pending", []any{describe(f.problems()), f.pending()}, map[string]string{"ordered": "[[] [1 2]]", "limited": "[[] [2]]"}[rule])
					f.ack(others...)
					next := f.claim(1)
					f.want("the key's next message", []any{len(next), next[0].Key}, "[1 a]")
					if c.jobQueue {
						totals := call[wire.JobQueueStatus](f, "GET", topic+"/job-queue", nil).Totals
						f.want("the job, its outcomes", []any{f.job(hung), totals.Cancelled + totals.DeadLettered}, []any{c.state, 1})
					}
				})
			})
		}
	}
}

func TestStatusNamesTheRunningMessageAndNotItsFollowers(t *testing.T) {
	for name, otherKeys := range map[string]bool{"idle": false, "while other keys are claimed": true} {
		t.Run(name, func(t *testing.T) {
			simulate(t, false, ordered, func(f *fixture) {
				f.send("aabaaa")
				claimed := f.claim(6)
				f.ack(claimed[0])
				f.want("pending", f.pending(), "[1 2 3:behind-1 4:behind-1 5:behind-1]")
				f.ack(claimed[2])
				f.want("problems at first", describe(f.problems()), "[]")
				for range 10 {
					f.Advance(10 * time.Second)
					if otherKeys {
						f.send("c")
						f.ack(f.claim(1)...)
					}
					f.problems()
				}
				f.want("problems", describe(f.problems()), "[info key_held 3 @1]")
			})
		})
	}
}

func TestFollowerIsNotNamedForItsLongerTimeInFlight(t *testing.T) {
	config := ordered
	config.MaxLatency = new(60.0)
	simulate(t, true, config, func(f *fixture) {
		f.send("aa")
		jobs := f.claim(2)
		f.Advance(90 * time.Second)
		f.settle("/release", wire.ReleaseRequest{Receipts: receiptsOf(jobs[0]), Delay: new(0.0)})
		f.settle("/release", wire.ReleaseRequest{Receipts: receiptsOf(jobs[1]), Delay: new(0.0), CountDelivery: new(false)})
		f.claim(2)
		f.want("pending", f.pending(), "[0 1:behind-0]")
		p := f.problems()[0]
		f.want("problem", []any{p.Code, p.Messages, p.Message.ID}, []any{wire.ProblemMessageHeld, 2, jobs[0].ID})
	})
}

func TestMessagesOfAKeyWithoutOrderingAllRun(t *testing.T) {
	simulate(t, false, wire.SubscriptionConfig{MaxInFlightPerKey: new(2)}, func(f *fixture) {
		f.send("aa")
		f.claim(2)
		f.Advance(90 * time.Second)
		f.want("pending, problems", []any{f.pending(), describe(f.problems())}, "[[0 1] []]")
	})
}
