package rest_test

import (
	"testing"
)

func TestReaderRequests(t *testing.T) {
	const group, member = "/readers/index", `{"topic_id":"` + string(segmentB) + `","member":"a","epoch":1,`
	for _, c := range []struct{ method, path, body, field string }{
		{"GET", "/readers", "", ""},
		{"GET", group, "", ""},
		{"DELETE", group, "", ""},
		{"GET", "/readers/a%2Fb", "", "group"},
		{"POST", group + "/join", `{"member":"a/b"}`, "member"},
		{"POST", group + "/heartbeat", member + `"expired":{"b":"soon"}}`, "expired"},
		{"POST", group + "/heartbeat", member + `"release":[{"segment":"x","epoch":1,"offset":0}]}`, "release[0]"},
		{"POST", group + "/checkpoint", member + `"positions":[{"segment":"` + string(segmentA) + `","offset":1}]}`, "positions[0]"},
		{"POST", group + "/leave", `{"member":"a"}`, "epoch"},
		{"POST", "/follow", `{"start":"latest","cursor":"c"}`, "start"},
		{"POST", "/follow", `{"finished":["` + string(segmentA) + `"]}`, "cursor"},
		{"POST", "/poll", `{"segments":[{"segment":"x"}]}`, "segments[0].segment"},
	} {
		got := newPopulatedAPI(t).do(t, c.method, "/v1/topics/orders"+c.path, c.body)
		if c.field == "" && got.StatusCode >= 300 || c.field != "" && (got.StatusCode != 400 || got.apiError().Details.Field != c.field) {
			t.Errorf("%s %s %s: %d %s", c.method, c.path, c.body, got.StatusCode, got.body)
		}
	}
}
