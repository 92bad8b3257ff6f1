package standby

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
)

var (
	produceOne = call("produce", `{"messages":[{}]}`)
	claimOne   = call("claim", `{"max_messages":1}`)
	split      = call("splitSegment", `{}`)
)

// loseMessage lets retention drop a message that nobody has read.
func loseMessage(f *fixture) {
	f.Advance(time.Second)
	f.run(call("updateTopic", `{"retention":{"age":60}}`))
	f.run(produceOne)
	f.Advance(2 * time.Minute)
}

// frequent sets testCase.frequent and testCase.success in all cases.
func frequent(success string, cases []testCase) []testCase {
	for i := range cases {
		cases[i].frequent, cases[i].success = true, success
	}
	return cases
}

func sendCases() []testCase {
	const sequence = `,"producer":{"id":"p","sequence":1}`
	upload := func(f *fixture) {
		f.run(call("createUploads", `{"objects":[{"size":1}]}`))
		f.Must(f.Objects.Put(f.t.Context(), f.values["object"], strings.NewReader("x"), blob.Expected{Size: 1}))
	}
	splitOnPrimary := func(f *fixture) {
		f.startServer(f.Records)
		f.run(split)
		f.startServer(f.store)
	}
	sends := []testCase{
		{request: call("produce", `{"messages":[{}]`+sequence+`}`), variant: "across a split", beforeRetry: splitOnPrimary},
		{request: call("produce", `{"messages":[{}],"expected_offset":{"{segment}":0}}`), variant: "conditional"},
		{request: call("produce", `{"messages":[{}],"expected_offset":{"{segment}":0}`+sequence+`}`), variant: "conditional with a sequence"},
	}
	for _, m := range []struct{ variant, fields, query string }{
		{"plain", `"key":"k"`, ""},
		{"delayed", `"delay":600`, "delay=600"},
		{"deduplicated", `"dedup_id":"d"`, "dedup_id=d"},
		{"named", `"delay":600,"dedup_id":"d"`, "delay=600&dedup_id=d"},
	} {
		add := func(variant string, r request, prepare func(*fixture)) {
			sends = append(sends, testCase{request: r, variant: m.variant + variant, prepare: prepare})
		}
		raw := call("produceRaw", "body").withQuery(m.query)
		add("", raw, nil)
		add(" with a key", raw.withIdempotencyKey(), nil)
		for _, route := range []struct {
			operation, variant, list string
			prepare                  func(*fixture)
		}{
			{"produce", "", `"messages":[{%s}]`, nil},
			{"produce", " batch", `"messages":[{%s},{%[1]s}]`, nil},
			{"submitReferences", "", `"references":[{"object":"{object}","format":"payload",%s}]`, upload},
		} {
			list := fmt.Sprintf(route.list, m.fields)
			add(route.variant, call(route.operation, "{"+list+"}"), route.prepare)
			add(route.variant+" with a key", call(route.operation, "{"+list+"}").withIdempotencyKey(), route.prepare)
			add(route.variant+" with a sequence", call(route.operation, "{"+list+sequence+"}"), route.prepare)
		}
	}

	replace := call("replaceNamed", `{"delay":600}`).withQuery("name=n")
	delayed := func(f *fixture) {
		f.run(call("produce", `{"messages":[{"delay":600}]}`))
		f.values["id"] = f.values["delayed_id"]
	}
	return append(frequent(`id":`, sends), frequent("", []testCase{
		{request: call("editDelayed", `{"delay":700}`), variant: "delay", prepare: delayed},
		{request: call("editDelayed", `{"body":"new"}`), variant: "body", prepare: delayed},
		{request: call("cancelDelayed", ""), prepare: delayed},
		{request: replace, variant: "new"},
		{request: replace, variant: "existing", prepare: after(replace)},
		{request: replace.withIdempotencyKey(), variant: "new with a key"},
		{request: replace.withIdempotencyKey(), variant: "existing with a key", prepare: after(replace)},
		{request: call("replaceNamed", `{}`).withQuery("name=n").withIdempotencyKey(), variant: "due at once", prepare: after(replace)},
		{request: call("cancelNamed", "").withQuery("name=n"), prepare: after(replace)},
	})...)
}

func consumeCases() []testCase {
	const receipts = `"receipts":["{receipt}"]`
	claimed := after(produceOne, claimOne)
	wait := func(requests ...request) func(*fixture) {
		return func(f *fixture) {
			f.run(requests...)
			f.Advance(time.Hour)
		}
	}
	produceDuringThePoll := func(f *fixture) {
		var producer sync.WaitGroup
		firstServer := *f
		producer.Go(func() {
			time.Sleep(time.Second)
			firstServer.send(produceOne)
		})
		f.t.Cleanup(producer.Wait)
	}
	piggybacked := call("claim", `{"ack":["{receipt}"]}`)
	return append(frequent(`"receipt"`, []testCase{
		{request: claimOne, prepare: after(produceOne)},
		{request: claimOne, variant: "redelivery", prepare: wait(produceOne, claimOne)},
		{request: claimOne, variant: "delayed", prepare: wait(call("produce", `{"messages":[{"delay":600}]}`))},
		{request: call("claim", `{"wait":5}`), variant: "long poll", prepare: produceDuringThePoll},
		{request: piggybacked, variant: "with piggybacked acks", prepare: after(produceOne, produceOne, claimOne)},
	}), frequent(`"ok":true`, []testCase{
		{request: piggybacked, variant: "piggybacked acks alone", prepare: claimed},
		{request: piggybacked, variant: "piggybacked acks beside a message", prepare: after(produceOne, produceOne, claimOne)},
		{request: call("ack", `{`+receipts+`}`), prepare: claimed},
		{request: call("ack", `{`+receipts+`}`), variant: "part of a claim", prepare: after(produceOne, produceOne, call("claim", `{"max_messages":2}`))},
		{request: call("release", `{`+receipts+`}`), prepare: claimed},
		{request: call("release", `{`+receipts+`,"delay":600,"count_delivery":false}`), variant: "uncounted", prepare: claimed},
		{request: call("release", `{`+receipts+`,"dead_letter":true}`), variant: "dead letter", prepare: claimed},
		{request: call("extend", `{`+receipts+`,"visibility_timeout":900}`), prepare: claimed},
	})...)
}

func managementCases() []testCase {
	var (
		setLink     = call("setLink", `{"target":"jobs"}`)
		setSchedule = call("setSchedule", `{"interval":86400,"message":{}}`)
		setTrigger  = call("setTrigger", `{"lambda":"fn"}`)
		postpone    = call("release", `{"receipts":["{receipt}"],"delay":600}`)
		redrive     = call("startRedrive", `{}`)
	)
	twoSegments := func(f *fixture) {
		f.run(split)
		open := f.Topic("jobs").Open
		f.values["left"], f.values["right"] = string(open[0].ID), string(open[1].ID)
	}
	return []testCase{
		{request: call("createTopic", `{}`), prepare: func(f *fixture) { f.values["topic"] = "new" }},
		{request: call("createJobQueue", `{}`), prepare: func(f *fixture) { f.values["topic"] = "new" }},
		{request: call("updateTopic", `{"default_delay":5}`)},
		{request: call("deleteTopic", "")},
		{request: call("sealTopic", `{}`)},
		{request: call("truncateTopic", `{"before":"latest"}`), prepare: after(produceOne)},
		{request: call("fenceTopic", `{"token":"a"}`)},
		{request: call("renameTopic", `{"to":"other"}`)},
		{request: call("forkTopic", `{"to":"other"}`), prepare: after(produceOne)},
		{request: call("pauseTopic", `{}`)},
		{request: call("resumeTopic", `{}`), prepare: after(call("pauseTopic", `{}`))},
		{request: call("purgeTopic", `{}`), prepare: after(produceOne)},
		{request: split},
		{request: call("mergeSegments", `{"segments":["{left}","{right}"]}`), prepare: twoSegments},
		{request: setLink},
		{request: call("deleteLink", ""), prepare: after(setLink)},
		{request: setSchedule},
		{request: call("deleteSchedule", ""), prepare: after(setSchedule)},

		{request: call("createSubscription", `{}`), prepare: after(call("deleteSubscription", ""))},
		{request: call("updateSubscription", `{"visibility_timeout":5}`)},
		{request: call("deleteSubscription", "")},
		{request: call("seek", `{"to":"latest"}`), prepare: after(produceOne)},
		{request: call("pauseSubscription", `{}`)},
		{request: call("resumeSubscription", `{}`), prepare: after(call("pauseSubscription", `{}`))},
		{request: call("purgeSubscription", `{}`), prepare: after(produceOne)},
		{request: call("dismissProblem", `{"code":"dropped"}`), prepare: loseMessage},
		{request: call("changePending", `{"action":"retry","all":true}`), prepare: after(produceOne, claimOne, postpone)},
		{request: setTrigger},
		{request: call("deleteTrigger", ""), prepare: after(setTrigger)},
		{request: redrive, prepare: after(produceOne)},
		{request: call("cancelRedrive", ""), prepare: after(produceOne, redrive)},
	}
}

func jobCases() []testCase {
	job := func(fields string, then ...request) func(*fixture) {
		return func(f *fixture) {
			f.values["topic"] = "new"
			f.run(call("createJobQueue", `{}`), call("produce", `{"messages":[{`+fields+`}]}`))
			if fields != "" {
				f.values["id"] = f.values["delayed_id"]
			}
			f.run(then...)
		}
	}
	const cancelled = `"cancelled":true`
	cancel := call("cancelJob", "")
	postpone, reject := call("release", `{"receipts":["{receipt}"],"delay":600}`), call("release", `{"receipts":["{receipt}"],"dead_letter":true}`)
	return []testCase{
		{request: cancel, variant: "delayed", success: cancelled, prepare: job(`"delay":600`)},
		{request: cancel, variant: "queued", success: cancelled, prepare: job("")},
		{request: cancel, variant: "running", success: cancelled, prepare: job("", claimOne)},
		{request: cancel, variant: "retrying", success: cancelled, prepare: job("", claimOne, postpone)},
		{request: call("retryJob", ""), success: `"state":"pending"`, prepare: job("", claimOne, reject)},
	}
}

func readerCases() []testCase {
	const report = `{"topic_id":"{topic_id}","member":"m","epoch":{epoch},"positions":[{"segment":"{segment}","epoch":{epoch},"offset":1}]}`
	join := call("joinReaderGroup", `{"member":"m","start":"earliest"}`)
	joined := after(produceOne, join)
	return []testCase{
		{request: join},
		{request: call("heartbeat", report), prepare: joined, frequent: true},
		{request: call("checkpoint", report), prepare: joined, frequent: true},
		{request: call("leaveReaderGroup", report), prepare: joined},
		{request: call("dismissGroupProblem", `{"code":"group_dropped"}`), prepare: func(f *fixture) { joined(f); loseMessage(f) }},
		{request: call("updateReaderGroup", `{"max_latency":3600}`), prepare: joined},
		{request: call("deleteReaderGroup", ""), prepare: joined},
	}
}

func readOnlyCases() (cases []testCase) {
	for _, r := range []request{
		call("createUploads", `{"objects":[{"size":1}]}`),
		call("endPoll", ""),
		call("follow", `{}`),
		call("pollSegments", `{"topic_id":"{topic_id}","segments":[{"segment":"{segment}","offset":0}]}`),
		call("dryRunTopic", `{"purge":true}`),
		call("dryRunSubscription", `{"purge":true}`),
		call("dryRunRedrive", `{}`),
	} {
		cases = append(cases, testCase{request: r, prepare: after(produceOne), readOnly: true})
	}
	return append(cases, testCase{request: call("openJobQueue", `{}`), readOnly: true, prepare: func(f *fixture) {
		f.values["topic"] = "new"
		f.run(call("createJobQueue", `{}`))
	}})
}
