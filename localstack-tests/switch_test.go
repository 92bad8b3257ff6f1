//go:build localstack

package localstack

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"
)

// switchedToLean switches a deployment with the standard preset to the lean preset, which needs confirmation. The same
// update changes the log level and removes the declared trigger.
func switchedToLean(t *testing.T, w *deployer, old *deployment) {
	text, err := w.attempt(t, deployTimeout, "go", w.deployArguments(old.stack, "preset=lean")...)
	if err == nil || !strings.Contains(text, "-end-restore-window") {
		t.Fatalf("an unconfirmed switch: %v\n%s", err, text)
	}
	d := redeployed(t, w, old, "preset=lean", "-end-restore-window", "logLevel=debug", "triggers=")
	s := newResourceEditor(t, d)
	// MiniStack never suspends versioning, so only the construct's tests check that.
	if alarms := len(s.listAlarms(t)); d.FunctionUrl == "" || alarms != 3 {
		t.Errorf("got the function URL %q and %d alarms, want a URL and 3", d.FunctionUrl, alarms)
	}
	s.tick(t)
	if a := d.call(t, "GET", "/v1/topics/declared/subscriptions/s/trigger", nil); a.code() != "trigger_not_found" {
		t.Errorf("a trigger that is no longer declared: %v", a)
	}
	// Debug lines show that the functions are the new ones.
	eventually(t, "a line of level DEBUG", func() bool {
		old.produce(t, "kept", object{"body": "for the log"})
		return strings.Contains(strings.Join(d.logs(t, d.stack, "Produce"), ""), `"level":"DEBUG"`)
	})
}

// switchedToStandard switches a lean deployment to the standard preset.
func switchedToStandard(t *testing.T, w *deployer, old *deployment) *deployment {
	d := redeployed(t, w, old, "preset=standard")
	s := newResourceEditor(t, d)
	if alarms, versioned := len(s.listAlarms(t)), s.versioned(t); d.FunctionUrl != "" || alarms <= 3 || !versioned {
		t.Errorf("got the function URL %q, %d alarms and versioning %v", d.FunctionUrl, alarms, versioned)
	}
	defaultSettings(t, d)
	if a := old.call(t, "GET", "/v1/topics", nil); a.status < 400 {
		t.Errorf("the function URL is still there: %v", a)
	}
	return d
}

// redeployed updates a deployment, and checks that ready, claimed and delayed messages survive.
func redeployed(t *testing.T, w *deployer, old *deployment, settings ...string) *deployment {
	old.topic(t, "kept", object{"default_delay": 0}, object{"visibility_timeout": 600})
	old.topic(t, "kept-later", object{"default_delay": 600}, object{})
	large := "c" + noise(50_000) // stored as an object
	old.produce(t, "kept", object{"body": "a"}, object{"body": "b"})
	old.produce(t, "kept", object{"body": large})
	later := old.produce(t, "kept-later", object{"body": "later"})
	before := old.claim(t, "kept", object{"max_messages": 1})
	if len(before) != 1 {
		t.Fatalf("claimed %+v", before)
	}
	var topics, after struct{ Topics []json.RawMessage }
	old.call(t, "GET", "/v1/topics", nil).into(t, &topics)

	d := w.deploy(t, old.stack, settings...)
	if d.gateway != old.gateway || d.TableName != old.TableName || d.BucketName != old.BucketName {
		t.Fatalf("moved: from %+v to %+v", old, d)
	}
	d.call(t, "GET", "/v1/topics", nil).into(t, &after)
	if len(topics.Topics) == 0 || len(after.Topics) != len(topics.Topics) {
		t.Errorf("%d topics, %d before", len(after.Topics), len(topics.Topics))
	}
	d.ack(t, "kept", before...)
	got := d.claim(t, "kept", object{"max_messages": 10, "wait": 5})
	var bodies []string
	for _, m := range slices.Concat(got, before) {
		bodies = append(bodies, m.Body)
	}
	slices.Sort(bodies)
	if !slices.Equal(bodies, []string{"a", "b", large}) {
		t.Errorf("claimed before and after: %.20v", bodies)
	}
	d.ack(t, "kept", got...)
	if a := d.call(t, "GET", "/v1/topics/kept-later/delayed/"+later[0].DelayedID, nil); a.status != http.StatusOK {
		t.Errorf("the delayed message: %v", a)
	}
	return d
}
