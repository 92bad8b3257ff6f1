package compat

import "fmt"

// jobQueue leaves a job queue with a job in each state: the outcomes of the job index, a redrive, cancel marks, a cancelled claim, progress,
// the dedup IDs of a key, and the history of a setting.
func (s *scenario) jobQueue() {
	const queue, workers = "/v1/topics/renders", "/v1/topics/renders/subscriptions/workers"
	s.do("PUT "+queue+"/job-queue", `{"topic":{"dedup_window":604800},"subscription":{"visibility_timeout":40000,"result_lookup":2592000}}`)
	var ids []string
	submit := func(fields string) string {
		sent := s.do("POST "+queue+"/messages", `{"messages":[{"key":"customer",`+fields+`}]}`).Results[0]
		ids = append(ids, sent.ID+sent.DelayedID)
		return queue + "/jobs/" + ids[len(ids)-1]
	}
	claim := func() string { return s.do("POST "+workers+"/claims", `{"max_messages":1}`).Messages[0].Receipt }
	settle := func(route, receipt, fields string) step {
		return step{Do: "POST " + workers + "/" + route, Body: fmt.Sprintf(`{"receipts":[%q]%s}`, receipt, fields)}
	}
	result := func(receipt string) step {
		return settle("ack", receipt, fmt.Sprintf(`,"results":[{"receipt":%q,"body":"rendered"}]`, receipt))
	}
	run := func(c step) { s.do(c.Do, c.Body) }

	submit(`"body":"with a result"`)
	run(result(claim()))
	submit(`"body":"without one"`)
	run(settle("ack", claim(), ""))
	failed := submit(`"body":"failed"`)
	run(settle("release", claim(), `,"dead_letter":true,"reason":"no codec"`))
	retried := submit(`"body":"retried"`)
	run(settle("release", claim(), `,"dead_letter":true,"reason":"no codec"`))
	s.do("POST "+retried+"/retry", "")
	run(result(claim()))
	submit(`"body":"with progress"`)
	interrupted := claim()
	run(settle("extend", interrupted, fmt.Sprintf(`,"progress":[{"receipt":%q,"value":{"percent":40}}]`, interrupted)))
	running := submit(`"body":"cancelled while it runs"`)
	cancelled := claim()
	for _, job := range []string{running, submit(`"body":"cancelled in the backlog"`), submit(`"body":"cancelled early","delay":3600`)} {
		s.do("POST "+job+"/cancel", "")
	}
	const queued, named, freed = `"body":"queued","dedup_id":"queued"`, `"body":"named","dedup_id":"named","delay":800000`, `"body":"freed","dedup_id":"freed"`
	submit(queued)
	submit(named)
	s.do("POST "+submit(freed)+"/cancel", "")
	s.record(
		step{Do: "POST " + queue + "/messages", Body: `{"messages":[{"key":"customer",` + queued + `}]}`},
		step{Do: "GET " + queue + "/named?name=named&key=customer"}, step{Do: "GET " + queue + "/named?name=named"},
	)

	const replayed = "/v1/topics/replayed"
	s.do("PUT "+replayed, "")
	s.do("PUT "+replayed+"/subscriptions/busy", `{"visibility_timeout":40000,"max_in_flight_per_key":1}`)
	s.do("POST "+replayed+"/messages", `{"messages":[{"key":"customer","body":"kept by a seek"}]}`)
	kept := s.do("POST "+replayed+"/subscriptions/busy/claims", "{}").Messages[0].Receipt
	s.do("POST "+replayed+"/subscriptions/busy/seek", `{"to":"latest"}`)
	s.record(step{Do: "POST " + replayed + "/subscriptions/busy/extend", Body: fmt.Sprintf(`{"receipts":[%q],"visibility_timeout":60}`, kept)})

	lookups := []step{{Do: "GET " + queue + "/job-queue"}}
	for _, id := range ids {
		lookups = append(lookups, step{Do: "GET " + queue + ".results/results/" + id + "?topic=renders&subscription=workers"})
	}
	s.do("PATCH "+workers, `{"max_in_flight":1000}`)
	s.record(
		step{Do: "POST " + queue + "/job-queue/open", Body: "{}"},
		step{Do: "POST " + queue + "/job-queue/open", Body: `{"subscription":{"max_in_flight":20000}}`},
	)
	s.record(lookups...)
	s.record(
		settle("extend", cancelled, `,"visibility_timeout":60`), result(cancelled), settle("release", interrupted, `,"delay":0`),
		step{Do: "POST " + failed + "/cancel"}, step{Do: "drain " + workers},
	)
	s.record(lookups...)
}
