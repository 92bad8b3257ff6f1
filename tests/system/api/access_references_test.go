package api

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// ends are the names of the topics that a reference connects: messages flow from the first to the second.
type ends [2]string

const fromEnd, toEnd = 0, 1

// reference is one way to connect a topic to another topic, a name or a trigger's target.
type reference struct {
	name string
	// routes and fields are the parts of the native API that this reference covers; see TestEveryReferenceHasARow.
	routes, fields []string
	// topics lists the ends that are existing topics.
	topics []int
	// prepare, if not nil, does the operator's setup before set creates the reference.
	prepare func(*accessFixture, ends)
	set     func(caller, ends) response
	// works reports whether messages flow through the reference. It takes the topics' own names, not links.
	works func(*accessFixture, ends) bool

	// newName, if not empty, is the same request with a new name outside the prefixes.
	newName string
	// takeOver is how the operator adopts a suspended reference, if repeating set does not do that.
	takeOver func(caller, ends) response
	// immediate means that the request completes the whole operation, and once that the reference ends by itself.
	// unnamed means that the request does not name its destination, so it succeeds whichever topic that is.
	immediate, once, unnamed bool
	// ownNames means that the request fails if it names a link, whoever makes it.
	ownNames bool
	// byName means that the destination is stored as a name, so the reference follows a rename only through a link.
	byName bool
	// namesSource means that the messages that arrive contain the name of the source, which is therefore not hidden from their readers.
	namesSource bool
}

const (
	topicPath        = "/v1/topics/{topic}"
	subscriptionPath = topicPath + "/subscriptions/{subscription}"
	webhookTrigger   = `{"webhook":{"url":"https://hook.invalid","secret":"whsec_testtesttesttesttesttesttesttest"}}`
)

func references() []reference {
	return slices.Concat(nameReferences(), deadLetterReferences(), resultReferences(), redriveReferences(), automaticReferences())
}

func nameReferences() []reference {
	setLink := func(c caller, e ends) response { return c.do(`PUT /v1/links/shop-link {"target":%q}`, e[fromEnd]) }
	readsThroughLink := func(fx *accessFixture, e ends) bool { fx.produce(e[fromEnd]); return fx.tenant.sees("shop-link") }
	return []reference{{
		name: "link", routes: []string{"PUT /v1/links/{link}"}, fields: []string{"LinkRequest.target"}, topics: []int{fromEnd},
		set: setLink, works: readsThroughLink, newName: `PUT /v1/links/payroll-new {"target":"shop-a"}`,
	}, {
		name: "link left by a rename", routes: []string{"POST " + topicPath + "/rename"}, fields: []string{"RenameRequest.to"}, topics: []int{fromEnd},
		set: func(c caller, e ends) response {
			if got := c.do(`POST /v1/topics/%s/rename {"to":"shop-link"}`, e[fromEnd]); !got.succeeded() {
				return got
			}
			return c.do(`POST /v1/topics/shop-link/rename {"to":%q,"leave_link":true}`, e[fromEnd])
		},
		works: readsThroughLink, takeOver: setLink, ownNames: true, newName: `POST /v1/topics/shop-a/rename {"to":"payroll-new"}`,
	}, {
		name: "fork", routes: []string{"POST " + topicPath + "/fork"}, fields: []string{"ForkRequest.to"}, topics: []int{fromEnd}, immediate: true,
		prepare: func(fx *accessFixture, e ends) { fx.produce(e[fromEnd]) },
		set:     func(c caller, e ends) response { return c.do(`POST /v1/topics/%s/fork {"to":"shop-fork"}`, e[fromEnd]) },
		works:   func(fx *accessFixture, _ ends) bool { return fx.tenant.sees("shop-fork") },
		newName: `POST /v1/topics/shop-a/fork {"to":"payroll-new"}`,
	}}
}

func setDeadLetterTopic(method, subscription string) func(caller, ends) response {
	return func(c caller, e ends) response {
		return c.do(`%s /v1/topics/%s/subscriptions/%s {"max_deliveries":5,"dead_letter_topic":%q}`, method, e[fromEnd], subscription, e[toEnd])
	}
}

func deadLetterReferences() []reference {
	deadLetters := func(subscription string) func(*accessFixture, ends) bool {
		return func(fx *accessFixture, e ends) bool {
			fx.deadLetter(e[fromEnd], subscription)
			return fx.operator.sees(e[toEnd])
		}
	}
	return []reference{{
		name: "dead-letter topic of a new subscription", topics: []int{fromEnd, toEnd},
		routes: []string{"PUT " + subscriptionPath}, fields: []string{"SubscriptionConfig.dead_letter_topic"},
		set: setDeadLetterTopic("PUT", "new"), takeOver: setDeadLetterTopic("PATCH", "new"), works: deadLetters("new"),
	}, {
		name: "dead-letter topic of an existing subscription", topics: []int{fromEnd, toEnd},
		routes: []string{"PATCH " + subscriptionPath, "POST " + subscriptionPath + "/release"},
		fields: []string{"SubscriptionPatch.dead_letter_topic"},
		set:    setDeadLetterTopic("PATCH", "sqs"), works: deadLetters("sqs"),
	}, {
		name: "dead-letter topic of an operator's action", routes: []string{"POST " + subscriptionPath + "/pending"}, topics: []int{fromEnd, toEnd},
		set: setDeadLetterTopic("PATCH", "sqs"),
		works: func(fx *accessFixture, e ends) bool {
			fx.produce(e[fromEnd])
			fx.operator.do(`POST /v1/topics/%s/subscriptions/sqs/claims {}`, e[fromEnd])
			fx.operator.do(`POST /v1/topics/%s/subscriptions/sqs/pending {"action":"dead_letter","all":true}`, e[fromEnd])
			return fx.operator.sees(e[toEnd])
		},
	}, {
		name: "dead-letter topic of a seal", routes: []string{"POST " + topicPath + "/seal"}, topics: []int{fromEnd, toEnd},
		prepare: func(fx *accessFixture, e ends) {
			fx.operator.must(`POST /v1/topics/%s/messages {"messages":[{"body":%q,"delay":900}]}`, e[fromEnd], fx.marker())
		},
		set: setDeadLetterTopic("PATCH", "sqs"),
		works: func(fx *accessFixture, e ends) bool {
			fx.operator.do(`POST /v1/topics/%s/seal {"delayed":"dead_letter"}`, e[fromEnd])
			return fx.operator.sees(e[toEnd])
		},
	}, {
		name: "dead-letter topic of a job queue", topics: []int{toEnd},
		routes: []string{"PUT " + topicPath + "/job-queue"},
		set: func(c caller, e ends) response {
			return c.do(`PUT /v1/topics/shop-jobs/job-queue {"subscription":{"dead_letter_topic":%q}}`, e[toEnd])
		},
		takeOver: func(c caller, e ends) response {
			return setDeadLetterTopic("PATCH", "workers")(c, ends{"shop-jobs", e[toEnd]})
		},
		works: func(fx *accessFixture, e ends) bool {
			return fx.operator.do("GET /v1/topics/shop-jobs").succeeded() && deadLetters("workers")(fx, ends{"shop-jobs", e[toEnd]})
		},
		newName: `PUT /v1/topics/shop-jobs/job-queue {"backfill":{"jobs":1,"checksum":"c","retry_of":"payroll-new"}}`,
	}, {
		name: "SQS CreateQueue", topics: []int{fromEnd, toEnd}, ownNames: true,
		prepare: func(fx *accessFixture, e ends) {
			fx.operator.must("DELETE /v1/topics/%s/subscriptions/sqs", e[fromEnd])
		},
		set: func(c caller, e ends) response {
			return c.do(`SQS CreateQueue {"QueueName":%q,"Attributes":{"RedrivePolicy":%q}}`, e[fromEnd], redrivePolicy(e[toEnd]))
		},
		takeOver: setDeadLetterTopic("PATCH", "sqs"), works: deadLetters("sqs"),
	}, {
		name: "SQS SetQueueAttributes", topics: []int{fromEnd, toEnd},
		set: func(c caller, e ends) response {
			return c.do(`SQS SetQueueAttributes {"QueueUrl":"/%s","Attributes":{"RedrivePolicy":%q}}`, e[fromEnd], redrivePolicy(e[toEnd]))
		},
		works: deadLetters("sqs"),
	}}
}

func setTopicSetting(method, subscription, setting string) func(caller, ends) response {
	return func(c caller, e ends) response {
		return c.do(`%s /v1/topics/%s/subscriptions/%s {%q:%q}`, method, e[fromEnd], subscription, setting, e[toEnd])
	}
}

func resultReferences() []reference {
	storesResults := func(subscription string) func(*accessFixture, ends) bool {
		return func(fx *accessFixture, e ends) bool {
			fx.produce(e[fromEnd])
			fx.finishAll(e[fromEnd], subscription, fx.marker())
			return fx.operator.sees(e[toEnd])
		}
	}
	return []reference{{
		name: "result topic of a new subscription", namesSource: true, topics: []int{fromEnd, toEnd}, fields: []string{"SubscriptionConfig.result_topic"},
		set: setTopicSetting("PUT", "new", "result_topic"), takeOver: setTopicSetting("PATCH", "new", "result_topic"), works: storesResults("new"),
	}, {
		name: "result topic of an existing subscription", namesSource: true, topics: []int{fromEnd, toEnd},
		routes: []string{"POST " + subscriptionPath + "/ack", "POST " + subscriptionPath + "/extend"}, fields: []string{"SubscriptionPatch.result_topic"},
		set: setTopicSetting("PATCH", "sqs", "result_topic"), works: storesResults("sqs"),
	}, {
		name: "completion topic", namesSource: true, topics: []int{fromEnd, toEnd},
		fields: []string{"SubscriptionConfig.completion_topic", "SubscriptionPatch.completion_topic"},
		set:    setTopicSetting("PUT", "new", "completion_topic"), takeOver: setTopicSetting("PATCH", "new", "completion_topic"),
		works: func(fx *accessFixture, e ends) bool {
			fx.operator.do("POST /v1/topics/%s/seal {}", e[fromEnd])
			fx.finishAll(e[fromEnd], "new", "")
			fx.finishAll(e[fromEnd], "new", "")
			return slices.ContainsFunc(fx.bodiesIn(e[toEnd]), func(body string) bool { return strings.Contains(body, `"announced_at"`) })
		},
	}}
}

// finishAll claims the messages of a subscription and acknowledges them, with a result unless that is empty.
func (fx *accessFixture) finishAll(topic, subscription, result string) {
	path := "/v1/topics/" + topic + "/subscriptions/" + subscription
	got := fx.operator.do("POST %s/claims {}", path)
	if got.status != http.StatusOK {
		return
	}
	for _, m := range decode[wire.MessageList](fx.T, got.body).Messages {
		if result == "" {
			fx.operator.do(`POST %s/ack {"receipts":[%q]}`, path, m.Receipt)
			continue
		}
		fx.operator.do(`POST %s/ack {"receipts":[%q],"results":[{"receipt":%[2]q,"body":%q}]}`, path, m.Receipt, result)
	}
}

func redriveReferences() []reference {
	// SQS only moves messages out of the dead-letter queue of a queue that the caller can see.
	fill := func(fx *accessFixture, e ends) {
		fx.operator.must(`SQS CreateQueue {"QueueName":"shop-feeder","Attributes":{"RedrivePolicy":%q}}`, redrivePolicy(e[fromEnd]))
		fx.produce(e[fromEnd])
	}
	fillWithDeadLetter := func(fx *accessFixture, e ends) {
		fill(fx, e)
		setDeadLetterTopic("PATCH", "sqs")(fx.operator, ends{e[toEnd], e[fromEnd]})
		fx.deadLetter(e[toEnd], "sqs")
	}
	moves := func(fx *accessFixture, e ends) bool {
		fx.runRedrives()
		return strings.Contains(fx.operator.do("GET /v1/topics/%s/messages", e[toEnd]).body, "spillway-redrive-source-id")
	}
	return []reference{{
		name: "redrive to a topic", routes: []string{"POST " + topicPath + "/redrive"}, fields: []string{"RedriveRequest.to"},
		topics: []int{fromEnd, toEnd}, once: true, prepare: fill, works: moves,
		set: func(c caller, e ends) response {
			return c.do(`POST /v1/topics/%s/redrive {"to":%q}`, e[fromEnd], e[toEnd])
		},
	}, {
		name: "redrive back", topics: []int{fromEnd, toEnd}, once: true, unnamed: true, prepare: fillWithDeadLetter, works: moves,
		set: func(c caller, e ends) response { return c.do(`POST /v1/topics/%s/redrive {}`, e[fromEnd]) },
	}, {
		name: "SQS move task to a queue", topics: []int{fromEnd, toEnd}, once: true, prepare: fill, works: moves,
		set: func(c caller, e ends) response {
			return c.do(`SQS StartMessageMoveTask {"SourceArn":%q,"DestinationArn":%q}`, arn(e[fromEnd]), arn(e[toEnd]))
		},
	}, {
		name: "SQS move task back", topics: []int{fromEnd, toEnd}, once: true, unnamed: true, prepare: fillWithDeadLetter, works: moves,
		set: func(c caller, e ends) response {
			return c.do(`SQS StartMessageMoveTask {"SourceArn":%q}`, arn(e[fromEnd]))
		},
	}}
}

func automaticReferences() []reference {
	return []reference{{
		name: "schedule", routes: []string{"PUT " + topicPath + "/schedules/{schedule}"}, topics: []int{toEnd},
		set: func(c caller, e ends) response {
			return c.do(`PUT /v1/topics/%s/schedules/sqs {"interval":60}`, e[toEnd])
		},
		works: func(fx *accessFixture, e ends) bool {
			fx.runSchedules()
			return len(decode[wire.MessageList](fx.T, fx.operator.must("GET /v1/topics/%s/messages", e[toEnd])).Messages) > 0
		},
	}, {
		name: "trigger", routes: []string{"PUT " + subscriptionPath + "/trigger"}, topics: []int{fromEnd},
		set: func(c caller, e ends) response {
			return c.do("PUT /v1/topics/%s/subscriptions/sqs/trigger %s", e[fromEnd], webhookTrigger)
		},
		works: func(fx *accessFixture, e ends) bool {
			fx.produce(e[fromEnd])
			return strings.Contains(fx.deliveries(), fx.marker())
		},
	}, {
		name: "forward", fields: []string{"ForwardConfig.topic"}, topics: []int{fromEnd, toEnd}, byName: true,
		prepare: func(fx *accessFixture, e ends) { fx.subscribeInOrder(e[fromEnd]) },
		set:     setForward,
		works: func(fx *accessFixture, e ends) bool {
			fx.produce(e[fromEnd])
			return slices.Contains(fx.bodiesIn(e[toEnd]), fx.marker())
		},
	}}
}

// trial tests one end of a reference.
type trial struct {
	*accessFixture
	reference
	end int
}

// with returns the tenant's own queues, with name substituted at the end under test.
func (t trial) with(name string) ends {
	e := ends{"shop-a", "shop-b"}
	e[t.end] = name
	return e
}

func (t trial) own() string { return ends{"shop-a", "shop-b"}[t.end] }

// rename renames the topic under test such that the reference still leads to it.
func (t trial) rename(name, to string) {
	t.operator.must(`POST /v1/topics/%s/rename {"to":%q,"leave_link":%t}`, name, to, t.byName && t.end == toEnd)
}

// attempt sets the reference, using the name given for topic at the end under test, and checks whether that is allowed.
func (t trial) attempt(c caller, given, topic string, allowed bool) {
	t.T.Helper()
	if t.prepare != nil {
		t.prepare(t.accessFixture, t.with(topic))
	}
	if got := t.set(c, t.with(given)); got.succeeded() != allowed {
		t.T.Fatalf("setting the reference for %s as the %s: got %v, want allowed: %t", given, c.secret, got, allowed)
	}
}

func (t trial) expect(works bool, topic string) {
	t.T.Helper()
	if got := t.works(t.accessFixture, t.with(topic)); got != works {
		t.T.Errorf("messages flow for %s: %t, want %t", topic, got, works)
	}
	t.inspect(t.own())
}

// TestReferences puts every end of every kind of reference through the same situations.
func TestReferences(t *testing.T) {
	for _, ref := range references() {
		t.Run(ref.name, func(t *testing.T) {
			for _, end := range ref.topics {
				for name, situation := range situations(ref, end) {
					runAccessCase(t, [...]string{"from", "to"}[end]+"/"+name, func(fx *accessFixture) { situation(trial{fx, ref, end}) })
				}
			}
			if ref.newName != "" {
				runAccessCase(t, "a new name outside", func(fx *accessFixture) {
					if got := fx.tenant.do("%s", ref.newName); got.status != http.StatusForbidden {
						fx.T.Errorf("got %v, want status 403", got)
					}
				})
			}
		})
	}
}

func situations(ref reference, end int) map[string]func(trial) {
	unnamed := ref.unnamed && end == toEnd
	all := map[string]func(trial){
		"inside, by a link": func(t trial) {
			given := "shop-alias"
			t.link(given, t.own())
			if t.ownNames {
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
			t.inspect("shop-a", "shop-link", "shop-fork")
			if !t.namesSource || end == toEnd {
				t.inspect("shop-b")
			}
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
			t.T.Fatalf("the operator could not adopt the reference: %v", got)
		}
		t.expect(true, "payroll-moved")
	}
	all["deleted, and its name linked outside"] = func(t trial) {
		t.attempt(t.tenant, t.own(), t.own(), true)
		t.operator.must("DELETE /v1/topics/%s", t.own())
		t.link(t.own(), "payroll-a")
		t.expect(false, "payroll-a")
	}
	all["renamed out, deleted and recreated"] = func(t trial) {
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
	runAccessCase(t, "produce and consume", func(fx *accessFixture) {
		fx.link("shop-view", "payroll-a")
		fx.tenant.must("PUT /v1/topics/shop-view/subscriptions/shop-mine {}")
		fx.tenant.must(`POST /v1/topics/shop-view/messages {"messages":[{"body":"shared"}]}`)
		if got := fx.tenant.must("POST /v1/topics/shop-view/subscriptions/shop-mine/claims {}"); !strings.Contains(got, "shared") {
			fx.T.Errorf("the claim through the link returned %s, want the shared message", got)
		}
		poll := make(chan response)
		go func() { poll <- fx.tenant.do(`POST /v1/topics/shop-view/subscriptions/shop-mine/claims {"wait":20}`) }()
		fx.deliveries() // the poll is waiting by now
		fx.operator.must("DELETE /v1/links/shop-view")
		fx.produce("payroll-a")
		if got := <-poll; got.status != http.StatusNotFound {
			fx.T.Errorf("a long poll that began before the link was deleted returned %v, want status 404", got)
		}
	})
	// The operator's link follows the name of its deleted topic, which the tenant has reused for a link of its own.
	runAccessCase(t, "not through a suspended link", func(fx *accessFixture) {
		fx.link("shop-view", "shop-a")
		fx.tenant.must("DELETE /v1/topics/shop-a")
		fx.tenant.must(`PUT /v1/links/shop-a {"target":"shop-b"}`)
		fx.produce("shop-b")
		if !fx.tenant.sees("shop-view") {
			fx.T.Fatal("the link does not follow the name")
		}
		fx.rename("shop-b", "payroll-moved")
		if fx.tenant.sees("shop-view") {
			fx.T.Error("the tenant reads the renamed topic")
		}
	})
}

// A consumer may create subscriptions, and its acks write to the result topic.
func TestResultAndCompletionTopicsNeedTheRightToSend(t *testing.T) {
	for _, setting := range []string{"result_topic", "completion_topic"} {
		runAccessCase(t, setting, func(fx *accessFixture) {
			consumer := fx.addToken(rest.Token{Name: "consumer", Secret: "consumer", Rights: []rest.Right{rest.RightConsume}, Prefixes: []string{"shop-"}})
			worker := fx.addToken(rest.Token{
				Name: "worker", Secret: "worker", Rights: []rest.Right{rest.RightConsume, rest.RightSend}, Prefixes: []string{"shop-"},
			})
			create := func(c caller, want int) {
				fx.T.Helper()
				if got := setTopicSetting("PUT", "new", setting)(c, ends{"shop-a", "shop-b"}); got.status != want {
					fx.T.Errorf("%s: got %v, want status %d", c.secret, got, want)
				}
			}
			create(consumer, http.StatusForbidden)
			create(worker, http.StatusCreated)
			create(worker, http.StatusOK)
			create(consumer, http.StatusForbidden)

			// Repeating the creation neither resumes a suspended setting nor binds it to the name's new topic.
			fx.rename("shop-b", "payroll-moved")
			fx.createQueue("shop-b")
			create(worker, http.StatusOK)
			found := decode[wire.DependentList](fx.T, fx.operator.must("GET /v1/topics/payroll-moved/dependents")).Dependents
			suspended := wire.Dependent{Kind: strings.TrimSuffix(setting, "topic") + "source", Topic: "shop-a", Name: "new", Suspended: true}
			if !slices.Contains(found, suspended) {
				fx.T.Errorf("the dependents are %v, want %v among them", found, suspended)
			}
		})
	}
}
