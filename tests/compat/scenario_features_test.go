package compat

import (
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// forksAndLinks creates a fork of a fork whose oldest ancestor is truncated and deleted, with links, a rename and a
// reader group.
func (s *scenario) forksAndLinks() {
	const topics = " /v1/topics/"
	s.do("PUT"+topics+"trunk", "")
	for i := range 100 {
		s.do("POST"+topics+"trunk/messages", fmt.Sprintf(`{"messages":[{"key":"a","body":"%d"}]}`, i))
	}
	s.do("POST"+topics+"trunk/truncate", `{"before":28}`)
	s.do("POST"+topics+"trunk/fork", `{"to":"shoot","at":34}`)
	s.do("POST"+topics+"shoot/messages", `{"messages":[{"key":"a","body":"its own"}]}`)
	s.doAndRecord("POST"+topics+"shoot/rename", `{"to":"branch","leave_link":true}`)
	s.doAndRecord("POST"+topics+"branch/fork", `{"to":"twig"}`)
	s.do("PUT /v1/links/dangling", `{"target":"trunk"}`)
	s.do("DELETE"+topics+"trunk", "")
	s.do("PUT"+topics+"twig/subscriptions/read", `{"ordering":"key","max_deliveries":5,"dead_letter_topic":"shoot"}`)
	var joined wire.Assignment
	s.mustDo(s.t, &joined, "POST"+topics+"branch/readers/group/join", `{"member":"m"}`)
	grant := joined.Segments[0]
	s.do("POST"+topics+"branch/readers/group/checkpoint", fmt.Sprintf(`{"topic_id":%q,"member":"m","epoch":%d,"positions":[{"segment":%q,"epoch":%d,"offset":30}]}`,
		joined.TopicID, joined.Epoch, grant.Segment, grant.Epoch))
	s.record(step{Do: "GET" + topics + "shoot/readers/group"}, step{Do: "GET /v1/links/shoot"}, step{Do: "GET /v1/links/dangling"})
	s.truncatedReaderGroup()
}

// truncatedReaderGroup creates a reader group whose checkpoint skips truncated messages, which the group counts.
func (s *scenario) truncatedReaderGroup() {
	const topic = " /v1/topics/overtaken"
	s.do("PUT"+topic, "")
	s.do("POST"+topic+"/messages", `{"messages":[{"body":"0"},{"body":"1"},{"body":"2"}]}`)
	var joined wire.Assignment
	s.mustDo(s.t, &joined, "POST"+topic+"/readers/group/join", `{"member":"m"}`)
	s.do("POST"+topic+"/truncate", `{"before":2}`)
	grant := joined.Segments[0]
	s.do("POST"+topic+"/readers/group/leave", fmt.Sprintf(`{"topic_id":%q,"member":"m","epoch":%d,"positions":[{"segment":%q,"epoch":%d,"offset":2}]}`,
		joined.TopicID, joined.Epoch, grant.Segment, grant.Epoch))
	s.record(step{Do: "GET" + topic + "/readers/group"})
}

// fencesAndSeals creates a paused topic with a fencing token, and a purged and sealed topic with a delayed message.
func (s *scenario) fencesAndSeals() {
	const fenced, sealed = " /v1/topics/fenced", " /v1/topics/sealed"
	s.do("PUT"+fenced, "")
	s.do("PUT"+fenced+"/subscriptions/read", "")
	s.doAndRecord("PUT"+fenced+"/fence", `{"token":"writer"}`)
	s.do("POST"+fenced+"/messages", `{"messages":[{"body":"of the writer"}],"fence":"writer"}`)
	s.do("POST"+fenced+"/pause", "")
	s.do("POST"+fenced+"/subscriptions/read/pause", "")
	s.do("PUT"+sealed, `{"default_delay":80000,"max_delay":864000}`)
	s.do("PUT"+sealed+"/subscriptions/read", "")
	s.do("POST"+sealed+"/messages", `{"messages":[{"body":"purged"}]}`)
	s.do("POST"+sealed+"/purge", "")
	s.advance(time.Minute)
	s.do("POST"+sealed+"/messages", `{"messages":[{"body":"the last"}]}`)
	s.do("POST"+sealed+"/seal", "{}")
	s.record(
		step{Do: "POST" + fenced + "/messages", Body: `{"messages":[{"body":"of another"}]}`},
		step{Do: "POST" + fenced + "/messages", Body: `{"messages":[{"body":"of the same"}],"fence":"writer"}`},
		step{Do: "POST" + fenced + "/resume"}, step{Do: "POST" + fenced + "/subscriptions/read/resume"},
		step{Do: "POST" + sealed + "/messages", Body: `{"messages":[{"body":"too late"}]}`},
	)
}

// triggers creates a webhook trigger on a paused subscription, so the webhook is never called. The recorded update
// omits the secret, so it succeeds only if the stored secret is readable.
func (s *scenario) triggers() {
	const sub = " /v1/topics/triggered/subscriptions/hook"
	const config = `{"batch_size":2,"window":0.5,"concurrency":3,"timeout":4,"max_hops":5,"webhook":{"url":"https://hook.invalid"`
	s.do("PUT /v1/topics/triggered", "")
	s.do("PUT"+sub, "")
	s.do("POST"+sub+"/pause", "")
	s.do("PUT"+sub+"/trigger", config+`,"secret":"whsec_testtesttesttesttesttesttesttest"}}`)
	s.record(step{Do: "GET" + sub + "/trigger"}, step{Do: "PUT" + sub + "/trigger", Body: config + "}}"})
}

// schedules creates a cron schedule and an interval schedule.
func (s *scenario) schedules() {
	const topic = " /v1/topics/scheduled"
	s.do("PUT"+topic, "")
	s.do("PUT"+topic+"/schedules/cron", `{"cron":"0 9 29 2 *","message":{"key":"k","body_base64":"/w==","headers":{"a":"b"},"ttl":60}}`)
	s.do("PUT"+topic+"/schedules/interval", `{"interval":31000000}`)
	s.record(step{Do: "GET" + topic + "/schedules"})
}

// redrives redrives one message to one of two subscriptions, and starts a second redrive that has not moved anything
// yet.
func (s *scenario) redrives() {
	const topic, dead = " /v1/topics/retried", " /v1/topics/retried.dead"
	s.do("PUT"+dead, "")
	s.do("PUT"+topic, "")
	s.do("PUT"+topic+"/subscriptions/other", "")
	s.do("PUT"+topic+"/subscriptions/failed", `{"max_deliveries":1,"dead_letter_topic":"retried.dead"}`)
	s.do("POST"+topic+"/messages", `{"messages":[{"key":"a","body":"back"},{"key":"b","body":"waits","headers":{"n":"2"}}]}`)
	var got wire.MessageList
	s.mustDo(s.t, &got, "POST"+topic+"/subscriptions/failed/claims", "{}")
	s.do("POST"+topic+"/subscriptions/failed/release", fmt.Sprintf(`{"receipts":[%q,%q]}`, got.Messages[0].Receipt, got.Messages[1].Receipt))
	s.do("POST"+dead+"/redrive", `{"filter":{"key":"a"}}`)
	must(s.t, s.system.Redrive.Run(s.t.Context()))
	s.doAndRecord("POST"+dead+"/redrive", `{"filter":{"headers":{"n":[{"range":[1,5]}]}}}`)
	s.record(step{Do: "redrive"}, step{Do: "GET" + dead + "/redrive"})
}

// discards leaves a discard by pattern and search that has not examined anything yet. Each condition excludes one message.
func (s *scenario) discards() {
	const topic, dead = " /v1/topics/discarding", " /v1/topics/discarding.dead"
	const sub = topic + "/subscriptions/worker"
	s.do("PUT"+dead, "")
	s.do("PUT"+topic, "")
	s.do("PUT"+sub, `{"max_deliveries":9,"dead_letter_topic":"discarding.dead"}`)
	for _, m := range []struct{ body, reason string }{{"trial", "Timeout: order 1"}, {"real", "Timeout: order 2"}, {"trial", "declined"}} {
		s.do("POST"+topic+"/messages", fmt.Sprintf(`{"messages":[{"body":%q}]}`, m.body))
		var got wire.MessageList
		s.mustDo(s.t, &got, "POST"+sub+"/claims", "{}")
		s.do("POST"+sub+"/release", fmt.Sprintf(`{"receipts":[%q],"dead_letter":true,"reason":%q}`, got.Messages[0].Receipt, m.reason))
	}
	s.do("POST"+dead+"/redrive", `{"discard":true,"filter":{"pattern":"Timeout: order *","search":"trial"}}`)
	s.record(step{Do: "redrive"}, step{Do: "GET" + dead + "/redrive"}, step{Do: "GET" + dead + "/dead-letters"})
}

// diagnosis leaves a claim that carries the reason of an earlier failure, and a redrive by ID that has not moved anything yet.
func (s *scenario) diagnosis() {
	const topic, dead = " /v1/topics/diagnosed", " /v1/topics/diagnosed.dead"
	const sub = topic + "/subscriptions/worker"
	s.do("PUT"+dead, "")
	s.do("PUT"+topic, "")
	s.do("PUT"+sub, `{"max_deliveries":9,"dead_letter_topic":"diagnosed.dead","visibility_timeout":40000}`)
	s.do("POST"+topic+"/messages", `{"messages":[{"key":"a","body":"fails"},{"key":"b","body":"dead"}]}`)
	var got wire.MessageList
	s.mustDo(s.t, &got, "POST"+sub+"/claims", "{}")
	s.do("POST"+sub+"/release", fmt.Sprintf(`{"receipts":[%q],"reason":"the warehouse did not respond"}`, got.Messages[0].Receipt))
	s.do("POST"+sub+"/pending", fmt.Sprintf(`{"action":"dead_letter","ids":[%q]}`, got.Messages[1].ID))
	s.do("POST"+sub+"/claims", "{}")
	s.mustDo(s.t, &got, "GET"+dead+"/dead-letters", "")
	s.do("POST"+dead+"/redrive", fmt.Sprintf(`{"filter":{"ids":[%q]}}`, got.Messages[0].ID))
	s.record(step{Do: "GET" + sub + "/pending?state=in_flight"}, step{Do: "redrive"}, step{Do: "GET" + dead + "/redrive"})
}

// scopedTokens creates every kind of record that stores the prefixes of a token. It then renames their topic to a name
// outside the prefixes, which suspends them.
func (s *scenario) scopedTokens() {
	const topic, moved = " /v1/topics/tenant.a", " /v1/topics/untenanted"
	unauthenticated := s.Handler
	token := rest.Token{Name: "tenant", Secret: "tenant", Rights: []rest.Right{rest.RightAdmin}, Prefixes: []string{"guest.", "tenant."}}
	authenticated := rest.New(s.system, rest.Deps{Tokens: []rest.Token{token}})
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Set("Authorization", "Bearer "+token.Secret)
		authenticated.ServeHTTP(w, r)
	})
	s.do("PUT"+topic, "")
	s.do("PUT /v1/topics/tenant.dead", "")
	s.do("PUT /v1/links/tenant.link", `{"target":"tenant.a"}`)
	s.do("PUT"+topic+"/subscriptions/hook", `{"max_deliveries":9,"dead_letter_topic":"tenant.dead"}`)
	s.do("PUT"+topic+"/subscriptions/hook/trigger", `{"webhook":{"url":"https://hook.invalid","secret":"whsec_testtesttesttesttesttesttesttest"}}`)
	s.do("PUT"+topic+"/schedules/yearly", `{"interval":31000000}`)
	s.do("POST /v1/topics/tenant.dead/redrive", `{}`)
	must(s.t, s.system.Redrive.Run(s.t.Context()))
	s.Handler = unauthenticated
	s.do("POST"+topic+"/rename", `{"to":"untenanted"}`)
	s.record(step{Do: "GET /v1/links/tenant.link"}, step{Do: "GET" + moved + "/subscriptions/hook/trigger"},
		step{Do: "GET" + moved + "/schedules"}, step{Do: "GET /v1/topics/tenant.dead/redrive"})
}

// filtersAndFairness creates a filtered subscription and two fair ones, whose claims skip the flood of one key. The
// skipped messages are tracked in the first record of the cursor or, with a limit per key, in the chain of that key.
func (s *scenario) filtersAndFairness() {
	const topic = "/v1/topics/selective"
	s.do("PUT "+topic, "")
	s.do("POST "+topic+"/messages", `{"messages":[`+strings.Repeat(`{"key":"noisy","body":"n"},`, 24)+`{"key":"noisy","body":"last"}]}`)
	s.do("POST "+topic+"/messages", `{"messages":[{"key":"quiet","body":"q","headers":{"size":"3"}}]}`)
	for i, settings := range []string{
		`"filter":{"headers":{"size":["big",{"prefix":"x"},{"range":[1,null]}],"kind":[{"exists":false},{"not":["old"]}]}}`,
		`"fair":true`,
		`"fair":true,"max_in_flight_per_key":30`,
	} {
		sub := fmt.Sprintf("%s/subscriptions/s%d", topic, i)
		s.do("PUT "+sub, `{"visibility_timeout":40000,`+settings+`}`)
		quiet := s.do("POST "+sub+"/claims", `{"max_messages":1}`).Messages[0].Receipt
		s.record(step{Do: "POST " + sub + "/ack", Body: fmt.Sprintf(`{"receipts":[%q]}`, quiet)})
	}
}

// sqsQueues creates FIFO queues through the SQS API. Replaying the receive attempt verifies IDs, sequence numbers,
// receipt handles and both encodings of message attributes.
func (s *scenario) sqsQueues() {
	call := func(action, body string) {
		s.doAndRecord("POST /000000000000/jobs.fifo", body, "X-Amz-Target", "AmazonSQS."+action)
	}
	call("CreateQueue", `{"QueueName":"jobs.fifo","tags":{"team":"a"},
		"Attributes":{"FifoQueue":"true","ContentBasedDeduplication":"true","VisibilityTimeout":"40000"}}`)
	call("SendMessageBatch", `{"Entries":[
		{"Id":"a","MessageBody":"one","MessageGroupId":"g","MessageAttributes":{"b":{"DataType":"Binary.png","BinaryValue":"AP8="}}},
		{"Id":"b","MessageBody":"two","MessageGroupId":"g","MessageAttributes":{"spillway-redrive-n":{"DataType":"Number","StringValue":"7"}}}]}`)
	call("ReceiveMessage", `{"ReceiveRequestAttemptId":"1","MaxNumberOfMessages":10,"AttributeNames":["All"],"MessageAttributeNames":["All"]}`)
	call("GetQueueAttributes", `{"AttributeNames":["All"]}`)
	call("ListQueueTags", "{}")

	// A purge and a change of the deduplication scope store their times among the attributes. A replay of the last send
	// must still be recognized as a duplicate.
	const purged, target = "POST /000000000000/purged.fifo", "X-Amz-Target"
	const send = `{"MessageBody":"one","MessageGroupId":"g","MessageDeduplicationId":"id"}`
	s.do(purged, `{"QueueName":"purged.fifo","Attributes":{"FifoQueue":"true"}}`, target, "AmazonSQS.CreateQueue")
	s.do(purged, send, target, "AmazonSQS.SendMessage")
	s.do(purged, "{}", target, "AmazonSQS.PurgeQueue")
	s.advance(time.Millisecond)
	s.doAndRecord(purged, send, target, "AmazonSQS.SendMessage")
	s.do(purged, `{"Attributes":{"DeduplicationScope":"messageGroup"}}`, target, "AmazonSQS.SetQueueAttributes")
}
