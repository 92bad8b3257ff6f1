package grant_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/aws/grant"
)

// Unless they are abbreviated, IAM alone must decide exactly, so that these grants also suit a principal without records.
func TestJobQueueGrantsAllowExactlyTheirRoutes(t *testing.T) {
	for title, c := range map[string]struct {
		grant grant.Grant
		// operations has those of each topic.
		operations map[string]string
	}{
		"submit": {grant.Submit(), map[string]string{
			"videos": "openJobQueue produce createUploads submitReferences getJob waitForJobs cancelJob retryJob", "videos.results": "getResult waitForResults getMessage",
		}},
		"work": {grant.Work(), map[string]string{"videos": "openJobQueue getSubscription claim ack release extend"}},
	} {
		if c.grant.NeedsRecord("videos") {
			t.Errorf("%s needs a record", title)
		}
		inline, managed, unrecorded := &grant.Plan{Principal: role, InlineSize: grant.RoleInlineSize}, &grant.Plan{Principal: role}, &grant.Plan{}
		for _, plan := range []*grant.Plan{inline, managed, unrecorded} {
			plan.Add(c.grant, "videos")
			inIAM := iamOf(plan)
			for _, r := range gatewayRoutes() {
				for _, topic := range []string{"videos", "videos.results", "videos.dead", "videos2"} {
					for _, request := range requestsFor(r, topic, append(pathSegments(), "workers")) {
						want := slices.Contains(strings.Fields(c.operations[topic]), r.Operation) &&
							(!strings.Contains(r.Pattern, "{subscription}") || strings.Contains(request, "/subscriptions/workers"))
						got := inIAM(request)
						if got && (want || plan == managed && grant.CheckOf(r.Method+" "+r.Pattern) == grant.CheckCurrent) {
							got = grant.Permits(plan.Records, role, request)
						}
						if got != want {
							t.Fatalf("%s: %s is allowed at the gateway: %t", title, request, got)
						}
						if got := grant.Allows(plan.Records, role, request); plan != unrecorded && got != want {
							t.Fatalf("%s: %s is allowed at the function URL: %t", title, request, got)
						}
					}
				}
			}
		}
	}
}

// The CDK libraries have only the inline policy.
func TestThreeJobQueuesFitIntoTheInlinePolicy(t *testing.T) {
	plan := &grant.Plan{Principal: role, InlineSize: grant.RoleInlineSize}
	for i := range 3 {
		name := fmt.Sprintf("shop.videos.transcode.e%d", i) // 24 characters
		plan.Add(grant.Submit(), name)
		plan.Add(grant.Work(), name)
	}
	if len(plan.Managed) > 0 || len(plan.Inline) != 3*14 {
		t.Errorf("the grants have %d inline patterns and %d managed policies, want 42 and none", len(plan.Inline), len(plan.Managed))
	}
}

// A handler's progress, and its question whether it is cancelled, travel with extensions.
func TestSettlingAllowsProgress(t *testing.T) {
	for title, g := range map[string]grant.Grant{"settle": grant.Settle("workers"), "consume": grant.Consume(), "work": grant.Work()} {
		plan := &grant.Plan{InlineSize: grant.RoleInlineSize}
		plan.Add(g, "videos")
		if !iamOf(plan)("POST /v1/topics/videos/subscriptions/workers/extend") {
			t.Errorf("%s does not allow an extension", title)
		}
	}
}
