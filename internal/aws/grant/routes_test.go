package grant_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

const role = "arn:aws:iam::111122223333:role/Service"

// pinned is a grant with the operations that it allows for any name, and those that it also allows for "*".
type pinned struct {
	grant           grant.Grant
	named, allNames string
}

// pinnedGrants lists every operation of every grant, so that a new route widens none without a decision. Do not add
// operations to the methods: their apps would gain rights with the next deployment.
func pinnedGrants(t *testing.T) map[string]pinned {
	t.Helper()
	right := func(r httpapi.Right) grant.Grant {
		g, err := grant.ForRight(r)
		if err != nil {
			t.Fatal(err)
		}
		return g
	}
	const (
		client   = "getIdentity getTopic getLink listSegments "
		sending  = "produce produceRaw createUploads submitReferences "
		delayed  = "editDelayed cancelDelayed replaceNamed cancelNamed "
		settling = "claim ack release extend "
		member   = "joinReaderGroup heartbeat checkpoint leaveReaderGroup "
		pausing  = "pauseTopic resumeTopic pauseSubscription resumeSubscription "
		monitor  = client + "listReaderGroups getReaderGroup dryRunTopic "
		content  = `listSubscriptions getSubscription listPending getMessageStatus peek getMessage getResult waitForResults readRecords follow pollSegments
			listDelayed getDelayed getNamed listDeadLetters listDeadLetterReasons dryRunSubscription dryRunRedrive getJobQueue getJob waitForJobs `
		queues   = "openJobQueue "
		jobs     = queues + "getJob waitForJobs cancelJob retryJob "
		readOnly = monitor + content + "listSchedules getSchedule listRedrives getRedrive "
		lists    = "listTopics listEvents "
		allLists = lists + "getOverview listServers listDeadLetterSources listDependents "
	)
	return map[string]pinned{
		"GrantProduce":  {grant.Produce(), "getTopic " + sending, ""},
		"GrantConsume":  {grant.Consume(), "getTopic getSubscription " + settling, ""},
		"GrantRead":     {grant.Read(), "getTopic readRecords follow pollSegments getReaderGroup " + member, ""},
		"GrantReadOnly": {grant.ReadOnly(), readOnly, allLists},
		"GrantMonitor":  {grant.Monitor(), monitor, allLists},
		"GrantPause":    {grant.Pause(), pausing, ""},
		"GrantPurge":    {grant.Purge(), "purgeTopic purgeSubscription dryRunTopic dryRunSubscription", ""},
		"GrantFence":    {grant.Fence(), "fenceTopic", ""},
		"GrantLink":     {grant.Link(), "getLink setLink deleteLink", ""},

		"send":    {right(httpapi.RightSend), "openapi openJobQueue " + client + sending, lists},
		"produce": {right(httpapi.RightProduce), "openapi " + client + sending + delayed + jobs, lists},
		"consume": {right(httpapi.RightConsume), "openapi " + queues + monitor + content + settling + member, lists + "getOverview"},
		"read":    {right(httpapi.RightRead), "openapi " + queues + readOnly, allLists},
		"monitor": {right(httpapi.RightMonitor), "openapi dryRunSubscription " + queues + monitor, allLists},
		"operate": {right(httpapi.RightOperate), "openapi dryRunSubscription dismissProblem dismissGroupProblem retryJob " + queues + monitor + pausing, allLists},
		"admin": {
			right(httpapi.RightAdmin),
			"openapi " + readOnly + jobs + sending + delayed + settling + member + pausing + `createTopic updateTopic deleteTopic splitSegment
				mergeSegments sealTopic truncateTopic fenceTopic deleteLink setSchedule deleteSchedule deleteSubscription seek changePending
				purgeTopic purgeSubscription dismissProblem getTrigger deleteTrigger listTriggers cancelRedrive deleteReaderGroup
				dismissGroupProblem updateReaderGroup`,
			allLists + "renameTopic forkTopic setLink createSubscription updateSubscription startRedrive setTrigger createJobQueue health ready",
		},
	}
}

func gatewayRoutes() []httpapi.Route {
	return slices.DeleteFunc(httpapi.Routes(), func(r httpapi.Route) bool { return r.Function == "" })
}

// iamMatcher matches resources as IAM does: * is any text and ? any character, slashes included.
func iamMatcher(patterns ...string) func(string) bool {
	return func(text string) bool {
		return slices.ContainsFunc(patterns, func(pattern string) bool { return matchGlob(pattern, text) })
	}
}

// matchGlob backtracks only to the latest *, which can absorb whatever an earlier one could.
func matchGlob(pattern, text string) bool {
	p, t, afterStar, retry := 0, 0, -1, 0
	for t < len(text) {
		switch {
		case p < len(pattern) && pattern[p] == '*':
			p++
			afterStar, retry = p, t
		case p < len(pattern) && (pattern[p] == '?' || pattern[p] == text[t]):
			p, t = p+1, t+1
		case afterStar >= 0:
			retry++
			p, t = afterStar, retry
		default:
			return false
		}
	}
	return strings.Trim(pattern[p:], "*") == ""
}

// iamOf returns what the policies of a plan say about a request ("METHOD PATH").
func iamOf(plan *grant.Plan) func(string) bool {
	api := grant.API{Partition: "aws", Region: "eu-west-1", Account: "111122223333", ID: "abcdefghij"}
	var arns []string
	for _, pattern := range plan.Inline {
		arns = append(arns, api.InlineARN(pattern))
	}
	for _, pattern := range slices.Concat(plan.Managed...) {
		arns = append(arns, api.ManagedARN(pattern))
	}
	match := iamMatcher(arns...)
	return func(request string) bool {
		return match("arn:aws:execute-api:eu-west-1:111122223333:abcdefghij/$default/" + strings.Replace(request, " ", "", 1))
	}
}

// pathSegments returns valid names that look like a part of some path.
func pathSegments() []string {
	names := []string{"shop.eu", "GET", "POST", "xol"}
	for _, r := range httpapi.Routes() {
		names = append(names, strings.Split(parameter.ReplaceAllString(r.Pattern[1:], "x"), "/")...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

var parameter = regexp.MustCompile(`{\w+}`)

// requestsFor returns the requests of a route for a topic or link, with each of the others as its remaining parameters.
func requestsFor(r httpapi.Route, name string, others []string) []string {
	path := r.Method + " " + strings.NewReplacer("{topic}", name, "{link}", name).Replace(r.Pattern)
	if !parameter.MatchString(path) {
		return []string{path}
	}
	var requests []string
	for _, other := range others {
		requests = append(requests, parameter.ReplaceAllString(path, other))
	}
	return requests
}

// TestGrantsAllowExactlyTheirRoutes passes requests for every route through IAM and the functions' check, with the grant in
// the inline policy and abbreviated in a managed one.
func TestGrantsAllowExactlyTheirRoutes(t *testing.T) {
	checks, requests := make(map[string]grant.Check), make(map[[2]string][]string)
	topics := []string{"shop.eu", "shop.eu2", "bank"}
	for _, r := range gatewayRoutes() {
		checks[r.Operation] = grant.CheckOf(r.Method + " " + r.Pattern)
		for _, topic := range topics {
			others := []string{"shop.eu", "topics"}
			if topic == "shop.eu" {
				others = pathSegments()
			}
			requests[[2]string{r.Operation, topic}] = requestsFor(r, topic, others)
		}
	}
	for title, p := range pinnedGrants(t) {
		for _, name := range []string{"shop.eu", "shop.*", "*"} {
			t.Run(title+" "+name, func(t *testing.T) {
				t.Parallel()
				spelled, short, unrecorded := &grant.Plan{Principal: role, InlineSize: 1 << 20}, &grant.Plan{Principal: role}, &grant.Plan{}
				for _, plan := range []*grant.Plan{spelled, short, unrecorded} {
					plan.Add(p.grant, name)
				}
				spelledIAM, shortIAM, unrecordedIAM := iamOf(spelled), iamOf(short), iamOf(unrecorded)
				operations, isNamed, exceeds := strings.Fields(p.named), iamMatcher(name), false
				if name == "*" {
					operations = append(operations, strings.Fields(p.allNames)...)
				}
				for _, r := range gatewayRoutes() {
					for _, topic := range topics {
						want := slices.Contains(operations, r.Operation) && (isNamed(topic) || !strings.Contains(r.Pattern, "{"))
						for _, request := range requests[[2]string{r.Operation, topic}] {
							inSpelled, inShort, check := spelledIAM(request), shortIAM(request), checks[r.Operation]
							exceeds = exceeds || inSpelled && !want
							for plan, inIAM := range map[*grant.Plan]bool{spelled: inSpelled, short: inShort} {
								if got := inIAM && (check == grant.NoCheck || grant.Permits(plan.Records, role, request)); got != want {
									t.Fatalf("%s is allowed at the gateway: %t (abbreviated: %t)", request, got, plan == short)
								}
								if got := grant.Allows(plan.Records, role, request); got != want {
									t.Fatalf("%s is allowed at the function URL: %t (abbreviated: %t)", request, got, plan == short)
								}
							}
							// A function's cache may not have the record yet.
							if inShort && !inSpelled && check != grant.CheckCurrent {
								t.Fatalf("an abbreviation allows %s until the function reloads its records", request)
							}
							if got := unrecordedIAM(request); got != inSpelled {
								t.Fatalf("without records, abbreviating changes whether %s is allowed to %t", request, got)
							}
						}
					}
				}
				if got := p.grant.NeedsRecord(name); exceeds && !got {
					t.Error("NeedsRecord is false, but IAM alone allows more than the grant")
				}
			})
		}
	}
}

// TestWhatAbbreviationsMatch fails for a new route that the policies of deployed services would allow. Give the route
// another path, or have it checked against current records.
func TestWhatAbbreviationsMatch(t *testing.T) {
	want := map[string]string{
		"* ~":              "createTopic getTopic updateTopic deleteTopic",
		"* ~/job*":         "openJobQueue getJob waitForJobs cancelJob retryJob",
		"GET ~/readers*":   "listReaderGroups getReaderGroup",
		"POST ~/readers/*": "joinReaderGroup heartbeat checkpoint leaveReaderGroup",
		"POST ~/*dry-run":  "dryRunTopic dryRunSubscription",
		"POST ~/*n":        "openJobQueue dryRunTopic dryRunSubscription joinReaderGroup",
		"* ~/job-queue*":   "openJobQueue",
		"POST ~/*es":       "produce submitReferences",
		"POST ~/*u?e":      "pauseTopic resumeTopic pauseSubscription resumeSubscription",
		"POST ~/up*":       "createUploads", "PATCH ~/del*": "editDelayed", "DELETE ~/del*": "cancelDelayed",
		"PUT ~/na*": "replaceNamed", "DELETE ~/na*": "cancelNamed",
		"POST ~/*/claims": "claim", "POST ~/*/ack": "ack", "POST ~/*/release": "release", "POST ~/*/extend": "extend",
		"POST ~/?ol*": "follow pollSegments",
		"GET ~/*": "listSegments readRecords listDeadLetters listDeadLetterReasons peek getMessage getResult waitForResults listDelayed getDelayed getNamed " +
			"getJob waitForJobs listSubscriptions getSubscription listPending getMessageStatus listReaderGroups getReaderGroup",
	}
	var requests [][]string
	routes := slices.DeleteFunc(gatewayRoutes(), func(r httpapi.Route) bool { return grant.CheckOf(r.Method+" "+r.Pattern) == grant.CheckCurrent })
	for _, r := range routes {
		requests = append(requests, requestsFor(r, "orders", pathSegments()))
	}
	plan := &grant.Plan{Principal: role}
	for _, p := range pinnedGrants(t) {
		plan.Add(p.grant, "orders")
	}
	for _, record := range plan.Records {
		for _, set := range record.Sets {
			for _, abbreviation := range set.Abbreviations {
				if abbreviation == "* ~/*" {
					continue // admin, whose operations are pinned above
				}
				match := iamMatcher(strings.Replace(abbreviation, "~", "/v1/topics/orders", 1))
				var got []string
				for i, r := range routes {
					if slices.ContainsFunc(requests[i], match) {
						got = append(got, r.Operation)
					}
				}
				if strings.Join(got, " ") != want[abbreviation] {
					t.Errorf("%s matches %v, want %s", abbreviation, got, want[abbreviation])
				}
			}
		}
	}
}

// TestBusyRoutesNeedNoCheck: a flood starts many instances, and Parameter Store accepts 40 requests a second.
func TestBusyRoutesNeedNoCheck(t *testing.T) {
	busy := strings.Fields(`getTopic produce produceRaw createUploads submitReferences editDelayed cancelDelayed replaceNamed cancelNamed
		claim ack release extend follow pollSegments joinReaderGroup heartbeat checkpoint leaveReaderGroup`)
	for _, r := range gatewayRoutes() {
		// The produce function cannot read the records.
		if (slices.Contains(busy, r.Operation) || r.Function == "produce") && grant.CheckOf(r.Method+" "+r.Pattern) != grant.NoCheck {
			t.Errorf("%s depends on Parameter Store", r.Operation)
		}
	}
}

func TestFiftyTopicsFit(t *testing.T) {
	const longestRoleARN = len("arn:aws-us-gov:iam::111122223333:role") + 512 + 64 // with its path
	var topics []string
	for i := range 50 {
		topics = append(topics, fmt.Sprintf("shop.orders.returned.e%02d", i)) // 24 characters
	}
	all := map[string][]grant.Grant{"GrantProduce and GrantConsume": {grant.Produce(), grant.Consume()}}
	for title, p := range pinnedGrants(t) {
		all[title] = []grant.Grant{p.grant}
	}
	for title, grants := range all {
		plan := &grant.Plan{Principal: role, InlineSize: grant.RoleInlineSize}
		for _, g := range grants {
			plan.Add(g, topics...)
		}
		t.Logf("%s: %d managed policies, %d records", title, len(plan.Managed), len(plan.Records))
		// The role of a Lambda function has a managed policy for its log.
		if err := plan.CheckLimits(1); err != nil {
			t.Errorf("%s: %v", title, err)
		}
		if len(plan.Records) > 3 {
			t.Errorf("%s has %d records", title, len(plan.Records))
		}
		for _, record := range plan.Records {
			if size := len(record.JSON()); size-len(role)+longestRoleARN > 4096 {
				t.Errorf("%s has a record of %d bytes", title, size)
			}
		}
	}
}

func TestValidateName(t *testing.T) {
	for name, valid := range map[string]bool{
		"orders": true, "shop.*": true, "shop-*": true, "*": true,
		"": false, "*.eu": false, "s*p*": false, "shop?": false, "a/b": false, "a..*": false, `a"`: false,
	} {
		if err := grant.ValidateName(name); (err == nil) != valid {
			t.Errorf("%q: %v", name, err)
		}
	}
}
