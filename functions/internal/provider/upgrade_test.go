package provider_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/internal/cloudtest"
	"github.com/spillway-mq/spillway/internal/config/stacks"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// earlierCommit has the last provider that ignores physical IDs.
const earlierCommit = "3e6aa3fd9b1b91a79fd3939e3ec6b59652a219a0"

// startEarlier runs that provider under a stand-in for Lambda's runtime API, and returns a function that sends it an event.
func startEarlier(t *testing.T, binary string, cloud *cloudtest.Cloud) func(stacks.Event) (stacks.Result, error) {
	type response struct{ Status, Reason, PhysicalResourceID string }
	events, responses, mux := make(chan stacks.Event), make(chan response, 1), http.NewServeMux()
	mux.HandleFunc("GET /2018-06-01/runtime/invocation/next", func(w http.ResponseWriter, r *http.Request) {
		select {
		case e := <-events:
			w.Header().Set("Lambda-Runtime-Aws-Request-Id", "1")
			w.Header().Set("Lambda-Runtime-Deadline-Ms", fmt.Sprint(time.Now().Add(15*time.Minute).UnixMilli()))
			_ = json.NewEncoder(w).Encode(e)
		case <-r.Context().Done():
		}
	})
	mux.HandleFunc("PUT /response", func(_ http.ResponseWriter, r *http.Request) {
		var got response
		_ = json.NewDecoder(r.Body).Decode(&got)
		responses <- got
	})
	mux.Handle("POST /{$}", cloud.Dynamo)
	mux.HandleFunc("POST /", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusAccepted) })
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)

	program := exec.CommandContext(t.Context(), binary)
	program.Env = []string{
		"AWS_LAMBDA_RUNTIME_API=" + server.Listener.Addr().String(), "AWS_ENDPOINT_URL=" + server.URL, "AWS_EC2_METADATA_DISABLED=true",
		"AWS_REGION=eu-west-1", "AWS_ACCESS_KEY_ID=test", "AWS_SECRET_ACCESS_KEY=test", "SPILLWAY_ACCOUNT=111122223333",
		"SPILLWAY_TABLE=" + cloudtest.Table, "SPILLWAY_BUCKET=" + cloudtest.Bucket, "SPILLWAY_DISPATCHER=consume",
	}
	if err := program.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = program.Wait() }) // the end of the context kills it
	return func(e stacks.Event) (stacks.Result, error) {
		e.ResponseURL = server.URL + "/response"
		for timeout, send := time.After(2*time.Minute), events; ; send = nil {
			select {
			case send <- e:
			case got := <-responses:
				if got.Status != "SUCCESS" {
					return stacks.Result{}, errors.New(got.Reason)
				}
				time.Sleep(3 * time.Second) // for the cache of the administrator's API
				return stacks.Result{Version: got.PhysicalResourceID}, nil
			case <-timeout:
				return stacks.Result{}, errors.New("the earlier provider does not respond")
			}
		}
	}
}

func TestWithEarlierProvider_Slow(t *testing.T) {
	binary := process.BuildProgramOfCommit(t, earlierCommit, "./functions/provider")
	changed := strings.NewReplacer("function: bill", "function: other", "retention-age: 7d", "", "current: {target: orders}", "").Replace(shop)
	type handler = func(stacks.Event) (stacks.Result, error)
	for name, test := range map[string]func(r *resource, earlier handler){
		"the cleanup of a failed upgrade removes nothing": func(r *resource, earlier handler) {
			before := r.snapshot()
			a := r.begin(r.with(changed))
			r.must(a.err)
			during := r.snapshot()
			r.handle = earlier
			a.rollBack()
			r.isAsBefore(during)
			r.has(wholeShop)

			r.handle, r.extra["Revision"] = r.invoke, "2"
			r.fail(shop)
			r.isAsBefore(before)
		},
		"removal after a failed upgrade": func(r *resource, earlier handler) {
			a := r.begin(r.with(changed))
			r.handle = earlier
			a.rollBack()
			r.handle = r.invoke
		},
		"the earlier provider continues after a failed upgrade": func(r *resource, earlier handler) {
			before, a := r.snapshot(), r.begin(r.with(changed))
			r.handle, r.extra["Revision"] = earlier, "2"
			a.rollBack()
			r.apply(shop)
			r.isAsBefore(before)
			r.handle = r.invoke
		},
		"rollbacks, an update and a downgrade": func(r *resource, earlier handler) {
			before := r.snapshot()
			contains(r.t, errorOf(r.try("topics: {orders: {retention-age: soon}}")), "retention-age")
			r.fail(changed)
			r.isAsBefore(before)
			r.id = "Renamed"
			r.apply(changed)
			r.has(strings.Replace(wholeShop, "current ", "", 1))
			contains(r.t, r.retention("orders"), `"age":0`)
			r.apply(shop)
			r.handle = earlier
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cloud := cloudtest.New(t)
			table := dynamometa.New(cloud.Client(), cloudtest.Table, dynamometa.Options{})
			if err := record.RaiseFormatLevel(t.Context(), table, seed.IDs(t), 8); err != nil {
				t.Fatal(err)
			}
			r, earlier := newDeployment(t, table).resource("Shop", "Topics", "DeleteData", "SkipFunctionCheck"), startEarlier(t, binary, cloud)
			r.handle = earlier
			r.apply(shop)
			r.send("orders")
			r.handle = r.invoke
			test(r, earlier)
			r.remove()
			r.has("")
		})
	}
}

// layersCommit has the last provider that retires no versions, and that forgets the triggers of former topics.
const layersCommit = "c9841c8dfcbc48545dbc7421889ef9c07462862b"

func TestWithProviderWithoutRetiredVersions_Slow(t *testing.T) {
	binary := process.BuildProgramOfCommit(t, layersCommit, "./functions/provider")
	link := nameChanges["a switched link"]
	type handler = func(stacks.Event) (stacks.Result, error)
	for name, test := range map[string]func(r *resource, earlier handler){
		"its records after a switched link": func(r *resource, earlier handler) {
			r.handle = earlier
			r.apply(service("orders", "f"))
			link.change(r.deployment)
			r.handle = r.invoke
		},
		"a duplicate of its cleanup": func(r *resource, earlier handler) {
			r.handle = earlier
			r.apply(service("orders", "e"))
			r.apply(service("orders", "f"))
			replaced := r.resources[r.id]
			r.apply(service("orders", "g"))
			r.handle = r.invoke
			r.mustDeliver("Delete", r.id, replaced, nil)
			r.has("orders v1 v1/s v1/s! v1@daily")
		},
		"it removes a draining trigger": func(r *resource, earlier handler) {
			r.apply(service("orders", "f"))
			link.change(r.deployment)
			r.apply(service("orders", "g"))
			r.handle = earlier
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cloud := cloudtest.New(t)
			table := dynamometa.New(cloud.Client(), cloudtest.Table, dynamometa.Options{})
			if err := record.RaiseFormatLevel(t.Context(), table, seed.IDs(t), 9); err != nil {
				t.Fatal(err)
			}
			r := newDeployment(t, table).resource("Shop", "Topics", "SkipFunctionCheck")
			r.byHand(link.prepare)
			test(r, startEarlier(t, binary, cloud))
			r.remove()
			r.hasNoTriggerOrSchedule()
		})
	}
}
