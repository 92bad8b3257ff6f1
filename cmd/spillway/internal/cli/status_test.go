package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
)

// cannedServer responds to each "PATH" or "PATH?cursor=CURSOR" with its bodies in turn, and then repeats the last one.
// It responds to other requests with route_not_found.
func cannedServer(t *testing.T, responses map[string][]string) string {
	var mu sync.Mutex
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		key := r.URL.Path
		if cursor := r.URL.Query().Get("cursor"); cursor != "" {
			key += "?cursor=" + cursor
		}
		w.Header().Set("Content-Type", "application/json")
		bodies := responses[key]
		if len(bodies) == 0 {
			w.WriteHeader(http.StatusNotFound)
			bodies = []string{`{"error":{"code":"route_not_found","message":"no such route"}}`}
		}
		if len(bodies) > 1 {
			responses[key] = bodies[1:]
		}
		_, _ = io.WriteString(w, bodies[0])
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// mustRun runs a command line that has to succeed.
func mustRun(t *testing.T, endpoint, line string) (stdout, stderr string) {
	t.Helper()
	var out, errOut bytes.Buffer
	code := Main(Program{
		Args: append(strings.Fields(line), "--endpoint", endpoint), Stdin: strings.NewReader(""), Stdout: &out, Stderr: &errOut,
		LookupEnv: func(string) (string, bool) { return "", false },
	})
	if code != 0 {
		t.Fatalf("spillway %s: exit code %d: %s", line, code, &errOut)
	}
	return out.String(), errOut.String()
}

// wantLines compares text with lines, ignoring the width of columns.
func wantLines(t *testing.T, text string, want ...string) {
	t.Helper()
	var got []string
	for line := range strings.Lines(text) {
		got = append(got, strings.Join(strings.Fields(line), " "))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got:\n%s\nwant:\n%s", text, strings.Join(want, "\n"))
	}
}

const (
	cannedTime   = `"2026-01-31T12:00:00.000Z"`
	cannedTopics = `{"topics":[{"name":"a","id":"0000000000000001","created_at":` + cannedTime + `},
		{"name":"b","id":"0000000000000002","created_at":` + cannedTime + `},
		{"name":"c","id":"0000000000000003","created_at":` + cannedTime + `}]}`
	stuckRow = `{"topic":"b","subscription":"s","problems":[{"code":"key_blocked"},{"code":"backoff"}],"ready":49,"delayed":1,
		"oldest_age":61.5,"dead_letter_topic":"dead","dead_letters":2,"checked_at":` + cannedTime + `,"age":3.2}`
	emptyRow       = `{"topic":"a","checked_at":` + cannedTime + `,"age":0.1}`
	overviewHeader = "TOPIC SUBSCRIPTION PROBLEMS READY IN FLIGHT WAITING DEAD LETTERS OLDEST CHECKED"
)

func TestStatusWaitsForTheOverviewAndReadsAllPages(t *testing.T) {
	t.Parallel()
	for name, totals := range map[string]string{"unchecked": `"unchecked":2`, "unlisted": `"more_topics":true`, "stale": `"age":3600`} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			endpoint := cannedServer(t, map[string][]string{
				"/v1/overview": {
					`{"rows":[],"totals":{"topics":2,` + totals + `}}`,
					`{"rows":[` + stuckRow + `],"next_cursor":"2","totals":{"topics":2,"subscriptions":1,"with_problems":1,"age":3.2}}`,
				},
				"/v1/overview?cursor=2": {`{"rows":[` + stuckRow + `,` + emptyRow + `]}`},
			})
			stdout, stderr := mustRun(t, endpoint, "status --wait 10m --timeout 20m")
			wantLines(t, stdout, overviewHeader, "b s key_blocked,backoff 49 0 1 2 in dead 1m1s 3s", "a - - - - - - - 0s")
			wantLines(t, stderr, "spillway: 1 subscription in 2 topics, 1 with problems; the oldest row was checked 3s ago",
				"spillway: to see the cause of the worst problem: spillway status b s")
		})
	}
}

func TestStatusTellsErrorsFromWarnings(t *testing.T) {
	endpoint := cannedServer(t, map[string][]string{"/v1/overview": {`{"totals":{"topics":3},"rows":[
		{"topic":"a","problems":[{"code":"dead_letters","severity":"warning"},{"code":"no_consumer","severity":"error"}]},
		{"topic":"b","problems":[{"code":"dead_letters","severity":"warning"}]},
		{"topic":"c","problems":[{"code":"backoff","severity":"info"}]}]}`}})
	stdout, _ := mustRun(t, endpoint, "status")
	wantLines(t, stdout, overviewHeader+" SEVERITY", "a - dead_letters,no_consumer - - - - - - error",
		"b - dead_letters - - - - - - warning", "c - (backoff) - - - - - - -")
}

func TestStatusPointsToAFailedCheck(t *testing.T) {
	endpoint := cannedServer(t, map[string][]string{
		"/v1/overview": {`{"rows":[{"topic":"-odd","error":{"code":"corrupt"}}],"totals":{"topics":1,"with_problems":1}}`},
	})
	stdout, stderr := mustRun(t, endpoint, "status")
	wantLines(t, stdout, overviewHeader, "-odd - check_failed - - - - - -")
	if want := ": spillway status -- -odd\n"; !strings.HasSuffix(stderr, want) {
		t.Errorf("got %q, want it to end with %q", stderr, want)
	}
}

func TestStatusCountsProblemsOfTopicsWithoutSubscriptions(t *testing.T) {
	const rows = `{"rows":[{"topic":"c","problems":[{"code":"backlog_full"}]},` + emptyRow
	for want, overview := range map[string]string{
		", 1 topic with problems;":                    rows + `],"totals":{"topics":2}}`,
		", 1 subscription and 1 topic with problems;": rows + `,` + stuckRow + `],"totals":{"topics":3,"subscriptions":1,"with_problems":1}}`,
	} {
		_, stderr := mustRun(t, cannedServer(t, map[string][]string{"/v1/overview": {overview}}), "status")
		if !strings.Contains(stderr, want) {
			t.Errorf("got %q, want %q in it", stderr, want)
		}
	}
}

func TestStatusStopsWaiting(t *testing.T) {
	t.Parallel()
	endpoint := cannedServer(t, map[string][]string{"/v1/overview": {`{"rows":[` + emptyRow + `],"totals":{"topics":5000,"unchecked":4999}}`}})
	_, stderr := mustRun(t, endpoint, "status --wait 300ms")
	wantLines(t, stderr, "spillway: 0 subscriptions in 5,000 topics, 0 with problems; the oldest row was checked 0s ago",
		"spillway: not checked yet: 4,999 topics; run the command again, or raise --wait")
}

// TestStatusJSONExtendsTheTopicList verifies that scripts which read the topic list from status keep working.
func TestStatusJSONExtendsTheTopicList(t *testing.T) {
	endpoint := cannedServer(t, map[string][]string{
		"/v1/topics": {cannedTopics}, "/v1/overview": {`{"rows":[` + stuckRow + `,` + emptyRow + `],"totals":{"topics":3,"unchecked":1}}`},
	})
	decode := func(line string) (list []map[string]any) {
		stdout, _ := mustRun(t, endpoint, line)
		if err := json.Unmarshal([]byte(stdout), &list); err != nil {
			t.Fatal(err)
		}
		return list
	}
	status := decode("status --wait 0 -o json")
	var rows []int
	for _, topic := range status {
		list, ok := topic["subscriptions"].([]any)
		rows = append(rows, len(list))
		if !ok {
			rows[len(rows)-1] = -1
		}
		delete(topic, "subscriptions")
	}
	if want := []int{0, 1, -1}; !slices.Equal(rows, want) {
		t.Errorf("got %v subscriptions, want %v, where -1 means absent", rows, want)
	}
	if topics := decode("topic list -o json"); !reflect.DeepEqual(status, topics) {
		t.Errorf("got %v, want the topic list %v", status, topics)
	}
}

func TestStatusListsTheTopicsWithoutAnOverview(t *testing.T) {
	endpoint := cannedServer(t, map[string][]string{"/v1/topics": {cannedTopics}})
	for _, format := range []string{app.OutputTable, app.OutputJSON} {
		want, _ := mustRun(t, endpoint, "topic list -o "+format)
		got, stderr := mustRun(t, endpoint, "status -o "+format)
		if got != want {
			t.Errorf("got:\n%s\nwant:\n%s", got, want)
		}
		if !strings.Contains(stderr, "listing only the topics: ") || !strings.Contains(stderr, "no such route") {
			t.Errorf("got %q, want the reason why only topics are listed", stderr)
		}
	}
}

func TestDiagnosisFiltersControlCharacters(t *testing.T) {
	const text = `"a\u001b[2J\nb\tc\u202e"`
	endpoint := cannedServer(t, map[string][]string{"/v1/topics/t/subscriptions/s": {`{"name":"s","topic":"t","status":{
		"problems":[{"code":"trigger_failing","severity":"error","cause":"It fails.","detail":` + text + `,
			"message":{"id":"x-2","key_base64":"/w==","state":"waiting","attempts":1,"next_attempt_at":"2020-01-01T00:00:00Z"}}],
		"oldest":{"id":"x-1","key":` + text + `,"reason":` + text + `,"state":"waiting","attempts":18}}}`}})
	stdout, _ := mustRun(t, endpoint, "status t s")
	diagnosis, _, _ := strings.Cut(stdout, "\nsubscription ")
	diagnosis = regexp.MustCompile(` \(\d+ days ago\)`).ReplaceAllString(diagnosis, "")
	wantLines(t, diagnosis, "ERROR: trigger_failing", "cause It fails.", "detail a·[2J·b·c·", "",
		"Message that causes trigger_failing", "id x-2", "key base64:/w==", "state ready for its next attempt", "attempts 1",
		"next attempt 2020-01-01T00:00:00.000Z", "",
		"Oldest unfinished message", "id x-1", "key a·[2J·b·c·", "state waiting for a retry", "attempts 18", "reason a·[2J·b·c·", "",
		"last claim none recorded")
}

func TestDeadLetterReasonsAreMergedAcrossRequests(t *testing.T) {
	group := func(reason string, count, firstYear, lastYear int) string {
		return fmt.Sprintf(`{"reason":%q,"messages":%d,"first_at":"%d-01-01T00:00:00Z","last_at":"%d-01-01T00:00:00Z"}`,
			reason, count, firstYear, lastYear)
	}
	const path = "/v1/topics/dead/dead-letters/reasons"
	endpoint := cannedServer(t, map[string][]string{
		path: {`{"reasons":[` + group("x", 3, 2021, 2021) + `,` + group("y", 2, 2022, 2023) + `],
			"examined":10000,"next_cursor":"2"}`},
		path + "?cursor=2": {`{"reasons":[` + group("y", 2, 2021, 2024) + `],"examined":5000,"next_cursor":"3"}`},
	})
	stdout, stderr := mustRun(t, endpoint, "dead-letters dead --by-reason --budget 15000")
	wantLines(t, stdout, "MESSAGES FIRST LAST REASON",
		"4 2021-01-01T00:00:00.000Z 2024-01-01T00:00:00.000Z y", "3 2021-01-01T00:00:00.000Z 2021-01-01T00:00:00.000Z x")
	wantLines(t, stderr, "spillway: examined 15,000 messages and found 7; there may be more: raise --budget, or continue with --cursor 3")
}
