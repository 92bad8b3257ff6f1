package spillway_test

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsiam"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/infra/spillway"
	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// iamMatch is IAM's way of matching a resource: * is any text and ? any character, slashes included.
func iamMatch(pattern string) *regexp.Regexp {
	return regexp.MustCompile("^" + strings.NewReplacer(`\*`, ".*", `\?`, ".").Replace(regexp.QuoteMeta(pattern)) + "$")
}

// records reads the grants that a template stores. A principal of the template is named by its logical ID.
func records(t *testing.T, tpl *template) (all []grant.Record) {
	t.Helper()
	for _, parameter := range tpl.all("AWS::SSM::Parameter") {
		text, _ := parameter.at("Value").(string)
		parts, _ := parameter.at("Value.Fn::Join.1").([]any)
		for _, part := range parts {
			id, rest := target(t, part)
			text += rest
			if id != "" {
				text += "arn:aws:iam::123456789012:role/path/" + id
			}
		}
		var r grant.Record
		if err := json.Unmarshal([]byte(text), &r); err != nil || len(text) > 4096 {
			t.Fatalf("%d bytes: %s: %v", len(text), text, err)
		}
		all = append(all, r)
	}
	return all
}

func grantApp(t *testing.T) (awscdk.App, awscdk.Stack, *spillway.Spillway) {
	t.Helper()
	app := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir()), BuiltinCloudFormationValidation: jsii.Bool(false)})
	stack := awscdk.NewStack(app, jsii.String("A"), nil)
	s, err := spillway.New(stack, "Spillway", &spillway.Props{CodeDir: codeDir(t)})
	if err != nil {
		t.Fatal(err)
	}
	return app, stack, s
}

func newRole(stack awscdk.Stack, id string) awsiam.Role {
	return awsiam.NewRole(stack, &id, &awsiam.RoleProps{AssumedBy: awsiam.NewServicePrincipal(jsii.String("ecs-tasks.amazonaws.com"), nil)})
}

// TestGrantsAgainstAllRoutes passes requests for every route through the role's policy and then the functions' check. Each grant allows
// its own routes for the names that it was given, and nothing else.
func TestGrantsAgainstAllRoutes(t *testing.T) {
	app, stack, s := grantApp(t)
	const sub, group = "/subscriptions/{subscription}", "/readers/{group}"
	monitor := []string{"GET ", "GET link", "GET /segments", "GET /readers", "GET " + group, "POST /dry-run"}
	// The read-only grant follows the right read, so that a new route of that right needs a decision.
	readOnly := slices.DeleteFunc(routesOfRight(httpapi.RightRead), func(route string) bool {
		return strings.Contains(route, "/trigger") || strings.Contains(route, " /v1/") || route == "GET /dead-letter-sources" || route == "GET /dependents" ||
			route == "POST /job-queue/open"
	})
	grants := map[string]struct {
		apply  func(awsiam.IGrantable, ...string)
		routes []string // below a topic, or a link
	}{
		"Monitor": {s.GrantMonitor, monitor},
		"Viewer":  {s.GrantReadOnly, readOnly},
		"Produce": {s.GrantProduce, []string{"GET ", "POST /messages", "POST /raw", "POST /uploads", "POST /references"}},
		"Consume": {s.GrantConsume, []string{"GET ", "GET " + sub, "POST " + sub + "/claims", "POST " + sub + "/ack", "POST " + sub + "/release", "POST " + sub + "/extend"}},
		"Read": {s.GrantRead, []string{
			"GET ", "GET /segments/{segment}/records", "POST /follow", "POST /poll", "GET " + group,
			"POST " + group + "/join", "POST " + group + "/heartbeat", "POST " + group + "/checkpoint", "POST " + group + "/leave",
		}},
		"Pause": {s.GrantPause, []string{"POST /pause", "POST /resume", "POST " + sub + "/pause", "POST " + sub + "/resume"}},
		"Purge": {s.GrantPurge, []string{"POST /purge", "POST " + sub + "/purge", "POST /dry-run", "POST " + sub + "/dry-run"}},
		"Fence": {s.GrantFence, []string{"PUT /fence"}},
		"Link":  {s.GrantLink, []string{"GET link", "PUT link", "DELETE link"}},
	}
	patterns := []string{"shop.eu", "shop.*", "*.eu", "s*u", "*", "shop???????????????????"}
	for name, g := range grants {
		for i, pattern := range patterns {
			g.apply(newRole(stack, fmt.Sprint("Role", name, i, "x")), pattern)
		}
	}
	tpl := parse(t, app, "A")
	noCycle(t, tpl)
	stored := records(t, tpl)
	for name, g := range grants {
		for i, pattern := range patterns {
			role := tpl.one(t, "AWS::IAM::Role", fmt.Sprint("Role", name, i, "x")).ID
			allows, isNamed := allowedTo(t, tpl, stored, role), iamMatch(pattern).MatchString
			for _, r := range httpapi.Routes() {
				route := shortRoute(r)
				aboutAllTopics := slices.Contains([]string{"getOverview", "listTopics", "listEvents", "listServers", "listDeadLetterSources", "listDependents"}, r.Operation)
				general := (name == "Monitor" || name == "Viewer") && (r.Operation == "getIdentity" || aboutAllTopics && pattern == "*")
				for _, topic := range []string{"shop.eu", "shop.us", "bank.eu", "secret"} {
					// Other names can be chosen to look like a part of a granted path.
					for _, other := range []string{"x", "x.eu", "fence", "subscriptions", "readers", "segments", "records"} {
						path := strings.NewReplacer("{topic}", topic, "{link}", topic).Replace(r.Pattern)
						path = regexp.MustCompile(`{\w+}`).ReplaceAllString(path, other)
						if got, want := allows(r, path), general || slices.Contains(g.routes, route) && isNamed(topic); got != want {
							t.Errorf("Grant%s(%q) allows %s %s: %t, want %t", name, pattern, r.Method, path, got, want)
						}
					}
				}
			}
		}
	}
}

// shortRoute returns the method of a route, and its path below the topic or the link.
func shortRoute(r httpapi.Route) string {
	return r.Method + " " + strings.NewReplacer("/v1/topics/{topic}", "", "/v1/links/{link}", "link").Replace(r.Pattern)
}

func routesOfRight(right httpapi.Right) (routes []string) {
	for _, r := range httpapi.Routes() {
		if slices.Contains(r.Rights, right) {
			routes = append(routes, shortRoute(r))
		}
	}
	return routes
}

// allowedTo returns what API Gateway and the functions decide about the requests of a role.
func allowedTo(t *testing.T, tpl *template, stored []grant.Record, role string) func(r httpapi.Route, path string) bool {
	t.Helper()
	var policy []*regexp.Regexp
	for _, arn := range resourcesOf(slices.Concat(policiesOf(tpl, "AWS::IAM::Policy", role), policiesOf(tpl, "AWS::IAM::ManagedPolicy", role))...) {
		_, pattern, _ := strings.Cut(arn, "/")
		policy = append(policy, iamMatch(pattern))
	}
	checks := make(map[string]grant.Check)
	for _, r := range httpapi.Routes() {
		checks[r.Operation] = grant.CheckOf(r.Method + " " + r.Pattern)
	}
	checking := make(map[string]bool)
	for _, f := range spillway.Functions() {
		checking[string(f)] = function(t, tpl, f).at("Environment.Variables.SPILLWAY_GRANTS") != nil
	}
	return func(r httpapi.Route, path string) bool {
		if !slices.ContainsFunc(policy, func(p *regexp.Regexp) bool { return p.MatchString("$default/" + r.Method + path) }) {
			return false
		}
		return !checking[r.Function] || checks[r.Operation] == grant.NoCheck ||
			grant.Permits(stored, "arn:aws:sts::123456789012:assumed-role/"+role+"/session", r.Method+" "+path)
	}
}

// TestGrantsAreAdditive: one grant must not revoke what another allows.
func TestGrantsAreAdditive(t *testing.T) {
	app, stack, s := grantApp(t)
	role := newRole(stack, "Worker")
	s.GrantProduce(role, "shop.*")
	for i := range 80 {
		s.GrantRead(role, fmt.Sprint("shop.orders", i))
	}
	s.GrantRoutes(role, "* /v1/topics/shop.own*")
	tpl := parse(t, app, "A")
	stored := records(t, tpl)
	if len(stored) < 2 {
		t.Errorf("%d parameters, want the patterns to need several", len(stored))
	}
	allows := allowedTo(t, tpl, stored, tpl.one(t, "AWS::IAM::Role", "Worker").ID)
	read := httpapi.Route{Method: "GET", Pattern: "/v1/topics/{topic}/segments/{segment}/records", Function: "consume", Operation: "readRecords"}
	for topic, want := range map[string]bool{"shop.orders0": true, "shop.orders79": true, "shop.own": true, "shop.returns": false} {
		if got := allows(read, "/v1/topics/"+topic+"/segments/s/records"); got != want {
			t.Errorf("reading %s is allowed: %t", topic, got)
		}
	}
}

func TestMonitorGrantRejectsWildcardsThatCannotBeChecked(t *testing.T) {
	_, stack, s := grantApp(t)
	group := awsiam.NewGroup(stack, jsii.String("Group"), nil)
	for topic, want := range map[string]bool{"orders": false, "shop.*": true} {
		before := len(*s.Construct.Node().Metadata())
		s.GrantMonitor(group, topic)
		got := false
		for _, note := range (*s.Construct.Node().Metadata())[before:] {
			got = got || *note.Type == "aws:cdk:error"
		}
		if got != want {
			t.Errorf("GrantMonitor(%q) to a group is an error: %t, want %t", topic, got, want)
		}
	}
}

// TestGrantsInOtherStacks: the queue's stack does not depend on a grantee's, and a grantee that cannot be checked gets a warning.
func TestGrantsInOtherStacks(t *testing.T) {
	app, _, s := grantApp(t)
	other := awscdk.NewStack(app, jsii.String("B"), nil)
	const imported = "arn:aws:iam::123456789012:role/team/Imported"
	s.GrantProduce(newRole(other, "Shop"), "shop.*")
	s.GrantProduce(awsiam.NewUser(other, jsii.String("User"), nil), "shop.*")
	s.GrantProduce(awsiam.Role_FromRoleArn(other, jsii.String("Imported"), jsii.String(imported), nil), "shop.*")
	before := len(*s.Construct.Node().Metadata())
	s.GrantProduce(awsiam.NewGroup(other, jsii.String("Group"), nil), "shop.*")
	if notes := (*s.Construct.Node().Metadata())[before:]; len(notes) != 1 || *notes[0].Type != "aws:cdk:warning" {
		t.Errorf("a grant to a group produced %d annotations, want a warning", len(notes))
	}
	queue, stored := parse(t, app, "A"), records(t, parse(t, app, "B"))
	if len(stored) != 3 || !slices.ContainsFunc(stored, func(r grant.Record) bool { return r.Principal == imported }) || len(records(t, queue)) != 0 {
		t.Errorf("the grantees' stack stores %+v", stored)
	}
	for _, f := range []spillway.Function{spillway.Consume, spillway.Leader} {
		role, _ := target(t, function(t, queue, f).at("Role"))
		_, path := target(t, function(t, queue, f).at("Environment.Variables.SPILLWAY_GRANTS"))
		if !slices.ContainsFunc(statements(t, queue, role), func(st policyStatement) bool {
			_, arn := target(t, st.resources[0])
			return slices.Equal(st.actions, []string{"ssm:GetParametersByPath"}) && strings.HasSuffix(arn, ":parameter"+path)
		}) {
			t.Errorf("%s may not read %s", f, path)
		}
	}
}

// TestGrantsOfAnImportedDeployment: the importing app holds the policy and the record, and the exporting one reads records.
func TestGrantsOfAnImportedDeployment(t *testing.T) {
	app, _, s := grantApp(t)
	s.Export("Queue")
	if function(t, parse(t, app, "A"), spillway.Consume).at("Environment.Variables.SPILLWAY_GRANTS") == nil {
		t.Error("an exported deployment does not read grant records")
	}
	other := awscdk.NewApp(&awscdk.AppProps{Outdir: jsii.String(t.TempDir()), BuiltinCloudFormationValidation: jsii.Bool(false)})
	stack := awscdk.NewStack(other, jsii.String("B"), nil)
	spillway.Import(stack, "Spillway", "Queue").Grant(newRole(stack, "Shop"), httpapi.RightProduce, "shop.*")
	tpl := parse(t, other, "B")
	for _, kind := range []string{"AWS::IAM::Policy", "AWS::SSM::Parameter"} {
		if text := fmt.Sprint(tpl.one(t, kind, "").Properties); !strings.Contains(text, "Queue-ApiId") || !strings.Contains(text, "shop.*") {
			t.Errorf("%s: %s", kind, text)
		}
	}
}
