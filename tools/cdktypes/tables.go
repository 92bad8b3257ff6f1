package main

import (
	"encoding/json"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// rightRoutes is RightRoutes of the library.
type rightRoutes struct {
	Routes       []string `json:"routes"`
	RoutesForAll []string `json:"routesForAll"`
	NeedsRecord  []string `json:"needsRecord"`
}

// tablesSource returns the constants that the library uses internally.
func tablesSource(groups []group) (string, error) {
	var b strings.Builder
	b.WriteString("import type { Right } from '../right';\n" +
		"import type { JobQueueOptions, SubscriptionOptions, TopicOptions, TriggerOptions } from '../settings.generated';\n" +
		"import type { RightRoutes } from './grants';\n" +
		"import type { Setting } from './settings';\n")
	for _, g := range groups {
		fmt.Fprintf(&b, "\nexport const %s_SETTINGS: Record<keyof %sOptions, Setting> = {\n", strings.ToUpper(strings.ReplaceAll(g.words(), " ", "_")), g.kind)
		for _, s := range g.settings {
			_, kind := s.typeScript()
			fmt.Fprintf(&b, "  %s: { key: '%s', kind: '%s' },\n", s.property(), s.key, kind)
		}
		b.WriteString("};\n")
	}
	rights, err := rightsTable()
	if err != nil {
		return "", err
	}
	for _, constant := range []struct {
		comment, declaration string
		value                any
	}{
		{"Durations are in seconds.", "LIMITS", limits()},
		{"The characters that grants may take of an inline policy.", "INLINE_POLICY_SIZES", map[string]int{
			"role": grant.RoleInlineSize, "user": grant.UserInlineSize, "group": grant.GroupInlineSize,
		}},
		{"The longest text that precedes a route in its ARN.", "LONGEST_ARN_PREFIX", grant.LongestAPI().InlineARN("")},
		{"Claiming and settling.", "CONSUME_ROUTES", subscriptionRoutes(grant.Consume())},
		{"Settling by receipts.", "SETTLE_ROUTES", subscriptionRoutes(grant.Settle("*"))},
		{"Reading a subscription.", "SUBSCRIPTION_ROUTES", operationRoutes("getSubscription")},
		{"Looking up a result, and renewing the URL of a large one.", "RESULT_ROUTES", operationRoutes("getResult", "getMessage")},
		{"Submitting to a job queue.", "SUBMIT_ROUTES", patterns(grant.Submit(), "{name}")},
		{"Working on a job queue.", "WORK_ROUTES", patterns(grant.Work(), "{name}")},
		{"The parts of a job queue.", "JOB_QUEUE_NAMES", map[string]string{
			"subscription": wire.JobQueueSubscription, "resultsSuffix": wire.ResultsSuffix, "deadLettersSuffix": wire.DeadLettersSuffix,
			"completionSuffix": wire.CompletionSuffix,
		}},
		{"The rights that can be granted in IAM.", "RIGHTS: Record<Right, RightRoutes>", rights},
	} {
		value, err := json.MarshalIndent(constant.value, "", "  ")
		if err != nil {
			return "", err
		}
		fmt.Fprintf(&b, "\n/** %s */\nexport const %s = %s;\n", constant.comment, constant.declaration, value)
	}
	return b.String(), nil
}

func limits() map[string]float64 {
	return map[string]float64{
		"nameLength":         queue.MaxNameBytes,
		"recordSize":         grant.MaxRecordBytes,
		"batchSize":          queue.MaxClaimMessages,
		"batchWindow":        trigger.MaxBatchWindow.Seconds(),
		"concurrency":        trigger.MaxConcurrency,
		"defaultConcurrency": trigger.DefaultConcurrency,
		"runningJobs":        queue.MaxRunningJobs,
		"maxHops":            trigger.MaxMaxHops,
		"timeout":            trigger.MaxTimeout.Seconds(),
		"defaultTimeout":     trigger.TimeoutFor(0).Seconds(),
		"coldStart":          (trigger.TimeoutFor(time.Minute) - time.Minute).Seconds(),
		"minJobTimeout":      queue.MinJobTimeout.Seconds(),
		"jobTimeout":         queue.MaxJobTimeout.Seconds(),
	}
}

func rightsTable() (map[httpapi.Right]rightRoutes, error) {
	table := map[httpapi.Right]rightRoutes{}
	for _, right := range grant.Rights() {
		g, err := grant.ForRight(right)
		if err != nil {
			return nil, err
		}
		routes := rightRoutes{Routes: patterns(g, "{name}"), RoutesForAll: patterns(g, grant.AllNames), NeedsRecord: []string{}}
		for _, name := range []struct{ kind, example string }{{"exact", "orders"}, {"prefix", "shop.*"}, {"all", grant.AllNames}} {
			if g.NeedsRecord(name.example) {
				routes.NeedsRecord = append(routes.NeedsRecord, name.kind)
			}
		}
		table[right] = routes
	}
	return table, nil
}

// patterns returns what a grant adds to an inline policy.
func patterns(g grant.Grant, name string) []string {
	plan := grant.Plan{InlineSize: math.MaxInt}
	plan.Add(g, name)
	return plan.Inline
}

// subscriptionRoutes returns the routes of a grant with {subscription} in place of all subscriptions.
func subscriptionRoutes(g grant.Grant) []string {
	routes := patterns(g, "{name}")
	for i, route := range routes {
		routes[i] = strings.Replace(route, "/subscriptions/*", "/subscriptions/{subscription}", 1)
	}
	return routes
}

func operationRoutes(operations ...string) (routes []string) {
	for _, operation := range operations {
		for _, r := range httpapi.Routes() {
			if r.Operation == operation {
				routes = append(routes, r.Method+" "+strings.NewReplacer("{topic}", "{name}", "{id}", "*").Replace(r.Pattern))
			}
		}
	}
	return routes
}
