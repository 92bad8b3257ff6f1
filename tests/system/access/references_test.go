package access

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// ends are the names of the topics that a reference connects: messages flow from the first to the second.
type ends [2]string

const from, to = 0, 1

// reference is one way to connect a topic to something else.
type reference struct {
	name string
	// routes and fields are those of the native API that the row covers; see TestEveryReferenceHasARow.
	routes, fields []string
	// topics are the ends that are existing topics.
	topics []int
	// prepare, if set, does the operator's part before set.
	prepare func(*rig, ends)
	set     func(caller, ends) response
	// works reports whether messages flow through the reference. It gets the topics' own names.
	works func(*rig, ends) bool

	// newName, if set, is the same request with a new name outside the prefixes.
	newName string
	// takeOver is how the operator adopts a suspended reference, if set does not do that.
	takeOver func(caller, ends) response
	// immediate: nothing is left to do after the request. once: the reference ends by itself. unnamed: the request does not name
	// the topic to, so it succeeds whichever that is.
	immediate, once, unnamed bool
	// ownNames: the request does not succeed with a link, whoever makes it.
	ownNames bool
}

const (
	topicPath        = "/v1/topics/{topic}"
	subscriptionPath = topicPath + "/subscriptions/{subscription}"
	webhook          = `{"webhook":{"url":"https://hook.invalid","secret":"whsec_testtesttesttesttesttesttesttest"}}`
)

func references() []reference {
	return slices.Concat(nameReferences(), deadLetterReferences(), redriveReferences(), automaticReferences())
}

func nameReferences() []reference {
	setLink := func(c caller, e ends) response { return c.do(`PUT /v1/links/shop-link {"target":%q}`, e[from]) }
	readsThroughLink := func(r *rig, e ends) bool { r.produce(e[from]); return r.tenant.sees("shop-link") }
	return []reference{{
		name: "link", routes: []string{"PUT /v1/links/{link}"}, fields: []string{"LinkRequest.target"}, topics: []int{from},
		set: setLink, works: readsThroughLink, newName: `PUT /v1/links/payroll-new {"target":"shop-a"}`,
	}, {
		name: "link left by a rename", routes: []string{"POST " + topicPath + "/rename"}, fields: []string{"RenameRequest.to"}, topics: []int{from},
		set: func(c caller, e ends) response {
			if got := c.do(`POST /v1/topics/%s/rename {"to":"shop-link"}`, e[from]); !got.succeeded() {
				return got
			}
			return c.do(`POST /v1/topics/shop-link/rename {"to":%q,"leave_link":true}`, e[from])
		},
		works: readsThroughLink, takeOver: setLink, ownNames: true, newName: `POST /v1/topics/shop-a/rename {"to":"payroll-new"}`,
	}, {
		name: "fork", routes: []string{"POST " + topicPath + "/fork"}, fields: []string{"ForkRequest.to"}, topics: []int{from}, immediate: true,
		prepare: func(r *rig, e ends) { r.produce(e[from]) },
		set:     func(c caller, e ends) response { return c.do(`POST /v1/topics/%s/fork {"to":"shop-fork"}`, e[from]) },
		works:   func(r *rig, _ ends) bool { return r.tenant.sees("shop-fork") },
		newName: `POST /v1/topics/shop-a/fork {"to":"payroll-new"}`,
	}}
}

func setDeadLetterTopic(method, subscription string) func(caller, ends) response {
	return func(c caller, e ends) response {
		return c.do(`%s /v1/topics/%s/subscriptions/%s {"max_deliveries":5,"dead_letter_topic":%q}`, method, e[from], subscription, e[to])
	}
}

func deadLetterReferences() []reference {
	deadLetters := func(subscription string) func(*rig, ends) bool {
		return func(r *rig, e ends) bool { r.deadLetter(e[from], subscription); return r.operator.sees(e[to]) }
	}
	return []reference{{
		name: "dead-letter topic of a new subscription", topics: []int{from, to},
		routes: []string{"PUT " + subscriptionPath}, fields: []string{"SubscriptionConfig.dead_letter_topic"},
		set: setDeadLetterTopic("PUT", "new"), takeOver: setDeadLetterTopic("PATCH", "new"), works: deadLetters("new"),
	}, {
		name: "dead-letter topic of an existing subscription", topics: []int{from, to},
		routes: []string{"PATCH " + subscriptionPath, "POST " + subscriptionPath + "/release"}, fields: []string{"SubscriptionPatch.dead_letter_topic"},
		set: setDeadLetterTopic("PATCH", "sqs"), works: deadLetters("sqs"),
	}, {
		name: "dead-letter topic of a seal", routes: []string{"POST " + topicPath + "/seal"}, topics: []int{from, to},
		prepare: func(r *rig, e ends) {
			r.operator.must(`POST /v1/topics/%s/messages {"messages":[{"body":%q,"delay":900}]}`, e[from], r.marker())
		},
		set: setDeadLetterTopic("PATCH", "sqs"),
		works: func(r *rig, e ends) bool {
			r.operator.do(`POST /v1/topics/%s/seal {"delayed":"dead_letter"}`, e[from])
			return r.operator.sees(e[to])
		},
	}, {
		name: "SQS CreateQueue", topics: []int{from, to}, ownNames: true,
		prepare: func(r *rig, e ends) { r.operator.must("DELETE /v1/topics/%s/subscriptions/sqs", e[from]) },
		set: func(c caller, e ends) response {
			return c.do(`SQS CreateQueue {"QueueName":%q,"Attributes":{"RedrivePolicy":%q}}`, e[from], redrivePolicy(e[to]))
		},
		takeOver: setDeadLetterTopic("PATCH", "sqs"), works: deadLetters("sqs"),
	}, {
		name: "SQS SetQueueAttributes", topics: []int{from, to},
		set: func(c caller, e ends) response {
			return c.do(`SQS SetQueueAttributes {"QueueUrl":"/%s","Attributes":{"RedrivePolicy":%q}}`, e[from], redrivePolicy(e[to]))
		},
		works: deadLetters("sqs"),
	}}
}

func redriveReferences() []reference {
	// SQS moves messages only out of a dead-letter queue of some queue that the caller sees.
	fill := func(r *rig, e ends) {
		r.operator.must(`SQS CreateQueue {"QueueName":"shop-feeder","Attributes":{"RedrivePolicy":%q}}`, redrivePolicy(e[from]))
		r.produce(e[from])
	}
	fillWithDeadLetter := func(r *rig, e ends) {
		fill(r, e)
		setDeadLetterTopic("PATCH", "sqs")(r.operator, ends{e[to], e[from]})
		r.deadLetter(e[to], "sqs")
	}
	moves := func(r *rig, e ends) bool {
		r.runRedrives()
		return strings.Contains(r.operator.do("GET /v1/topics/%s/messages", e[to]).body, "spillway-redrive-source-id")
	}
	return []reference{{
		name: "redrive to a topic", routes: []string{"POST " + topicPath + "/redrive"}, fields: []string{"RedriveRequest.to"},
		topics: []int{from, to}, once: true, prepare: fill, works: moves,
		set: func(c caller, e ends) response { return c.do(`POST /v1/topics/%s/redrive {"to":%q}`, e[from], e[to]) },
	}, {
		name: "redrive back", topics: []int{from, to}, once: true, unnamed: true, prepare: fillWithDeadLetter, works: moves,
		set: func(c caller, e ends) response { return c.do(`POST /v1/topics/%s/redrive {}`, e[from]) },
	}, {
		name: "SQS move task to a queue", topics: []int{from, to}, once: true, prepare: fill, works: moves,
		set: func(c caller, e ends) response {
			return c.do(`SQS StartMessageMoveTask {"SourceArn":%q,"DestinationArn":%q}`, arn(e[from]), arn(e[to]))
		},
	}, {
		name: "SQS move task back", topics: []int{from, to}, once: true, unnamed: true, prepare: fillWithDeadLetter, works: moves,
		set: func(c caller, e ends) response {
			return c.do(`SQS StartMessageMoveTask {"SourceArn":%q}`, arn(e[from]))
		},
	}}
}

func automaticReferences() []reference {
	return []reference{{
		name: "schedule", routes: []string{"PUT " + topicPath + "/schedules/{schedule}"}, topics: []int{to},
		set: func(c caller, e ends) response { return c.do(`PUT /v1/topics/%s/schedules/sqs {"interval":60}`, e[to]) },
		works: func(r *rig, e ends) bool {
			r.runSchedules()
			return len(decode[wire.MessageList](r.t, r.operator.must("GET /v1/topics/%s/messages", e[to])).Messages) > 0
		},
	}, {
		name: "trigger", routes: []string{"PUT " + subscriptionPath + "/trigger"}, topics: []int{from},
		set: func(c caller, e ends) response {
			return c.do("PUT /v1/topics/%s/subscriptions/sqs/trigger %s", e[from], webhook)
		},
		works: func(r *rig, e ends) bool { r.produce(e[from]); return strings.Contains(r.deliveries(), r.marker()) },
	}}
}

// trial is a reference on a rig, with one of its ends under test.
type trial struct {
	*rig
	reference
	end int
}

// with returns the tenant's own queues, with another name at the end under test.
func (t trial) with(name string) ends {
	e := ends{"shop-a", "shop-b"}
	e[t.end] = name
	return e
}

func (t trial) own() string { return ends{"shop-a", "shop-b"}[t.end] }

// attempt sets the reference with the name given for the topic at the end under test.
func (t trial) attempt(c caller, given, topic string, allowed bool) {
	t.t.Helper()
	if t.prepare != nil {
		t.prepare(t.rig, t.with(topic))
	}
	if got := t.set(c, t.with(given)); got.succeeded() != allowed {
		t.t.Fatalf("setting it for %s as the %s: %v", given, c.secret, got)
	}
}

func (t trial) expect(works bool, topic string) {
	t.t.Helper()
	if got := t.works(t.rig, t.with(topic)); got != works {
		t.t.Errorf("messages flow for %s: %t, want %t", topic, got, works)
	}
	t.inspect(t.own())
}

// TestReferences puts every end of every kind of reference through the same situations.
func TestReferences(t *testing.T) {
	for _, ref := range references() {
		t.Run(ref.name, func(t *testing.T) {
			for _, end := range ref.topics {
				for name, situation := range situations(ref, end) {
					run(t, [...]string{"from", "to"}[end]+"/"+name, func(r *rig) { situation(trial{r, ref, end}) })
				}
			}
			if ref.newName != "" {
				run(t, "a new name outside", func(r *rig) {
					if got := r.tenant.do("%s", ref.newName); got.status != http.StatusForbidden {
						r.t.Errorf("%v", got)
					}
				})
			}
		})
	}
}

func situations(ref reference, end int) map[string]func(trial) {
	unnamed := ref.unnamed && end == to
	all := map[string]func(trial){
		"inside, by a link": func(t trial) {
			given := "shop-alias"
			if t.link(given, t.own()); t.ownNames {
				given = t.own()
			}
			t.attempt(t.tenant, given, t.own(), true)
			t.expect(true, t.own())
		},
		"outside": func(t trial) {
			t.attempt(t.tenant, "payroll-a", "payroll-a", unnamed)
			t.expect(false, "payroll-a")
		},
		"outside, by the operator's link": func(t trial) {
			t.link("shop-view", "payroll-a")
			t.attempt(t.tenant, "shop-view", "payroll-a", unnamed)
			t.operator.must("DELETE /v1/links/shop-view")
			t.expect(false, "payroll-a")
		},
		"outside, set by the operator": func(t trial) {
			t.attempt(t.operator, "payroll-a", "payroll-a", true)
			t.expect(true, "payroll-a")
			t.inspect("shop-a", "shop-b", "shop-link", "shop-fork")
		},
	}
	if ref.immediate {
		return all
	}
	all["renamed within the prefixes"] = func(t trial) {
		t.attempt(t.tenant, t.own(), t.own(), true)
		t.rename(t.own(), "ads-moved")
		t.expect(true, "ads-moved")
	}
	all["renamed out, then taken over"] = func(t trial) {
		t.attempt(t.tenant, t.own(), t.own(), true)
		t.rename(t.own(), "payroll-moved")
		t.expect(false, "payroll-moved")
		t.inspect("shop-a", "shop-b", "shop-link")
		takeOver := t.set
		if t.takeOver != nil {
			takeOver = t.takeOver
		}
		if got := takeOver(t.operator, t.with("payroll-moved")); !got.succeeded() {
			t.t.Fatalf("taking it over: %v", got)
		}
		t.expect(true, "payroll-moved")
	}
	all["deleted, and its name linked outside"] = func(t trial) {
		t.attempt(t.tenant, t.own(), t.own(), true)
		t.operator.must("DELETE /v1/topics/%s", t.own())
		t.link(t.own(), "payroll-a")
		t.expect(false, "payroll-a")
	}
	all["renamed out, deleted and created anew"] = func(t trial) {
		t.attempt(t.tenant, t.own(), t.own(), true)
		t.rename(t.own(), "payroll-moved")
		t.operator.must("DELETE /v1/topics/payroll-moved")
		t.createQueue("payroll-moved")
		t.expect(false, "payroll-moved")
	}
	if !ref.once && ref.takeOver == nil {
		all["set by the operator, repeated by the tenant, renamed out"] = func(t trial) {
			t.attempt(t.operator, t.own(), t.own(), true)
			t.attempt(t.tenant, t.own(), t.own(), true)
			t.rename(t.own(), "payroll-moved")
			t.expect(true, "payroll-moved")
		}
	}
	return all
}

func TestOperatorsLinkGrantsAccessWhileItExists(t *testing.T) {
	run(t, "produce and consume", func(r *rig) {
		r.link("shop-view", "payroll-a")
		r.tenant.must("PUT /v1/topics/shop-view/subscriptions/mine {}")
		r.tenant.must(`POST /v1/topics/shop-view/messages {"messages":[{"body":"shared"}]}`)
		if got := r.tenant.must("POST /v1/topics/shop-view/subscriptions/mine/claims {}"); !strings.Contains(got, "shared") {
			r.t.Errorf("the claim through the link: %s", got)
		}
		poll := make(chan response)
		go func() { poll <- r.tenant.do(`POST /v1/topics/shop-view/subscriptions/mine/claims {"wait":20}`) }()
		r.deliveries() // the poll is waiting by now
		r.operator.must("DELETE /v1/links/shop-view")
		r.produce("payroll-a")
		if got := <-poll; got.status != http.StatusNotFound {
			r.t.Errorf("a long poll that began before the link was deleted: %v", got)
		}
	})
	// The operator's link follows the name of its deleted topic, which the tenant has given to a link of its own.
	run(t, "not through a suspended link", func(r *rig) {
		r.link("shop-view", "shop-a")
		r.tenant.must("DELETE /v1/topics/shop-a")
		r.tenant.must(`PUT /v1/links/shop-a {"target":"shop-b"}`)
		if r.produce("shop-b"); !r.tenant.sees("shop-view") {
			r.t.Fatal("the link does not follow the name")
		}
		if r.rename("shop-b", "payroll-moved"); r.tenant.sees("shop-view") {
			r.t.Error("the tenant reads the renamed topic")
		}
	})
}
