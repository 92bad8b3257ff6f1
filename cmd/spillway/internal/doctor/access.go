package doctor

import (
	"fmt"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

// fixRedeploy returns the fix for most drift from the deployed configuration.
func fixRedeploy(f *Facts) string { return "deploy again: " + f.Stack.Value.Manager.Redeploy() }

func checkCaller(f *Facts) []Finding {
	c := check{"caller", ""}
	if t := f.Caller.Failure; t != nil {
		if t.Kind == NotLookedUp {
			return []Finding{c.bad(Fail, t.Text, "no AWS credentials found")}
		}
		return []Finding{c.bad(Fail, "find the cause with: aws sts get-caller-identity", "AWS rejects your credentials: %s", t.Text)}
	}
	return []Finding{c.ok("signed in as %s, region %s", f.Caller.Value.ARN, f.Region)}
}

const (
	// skewWarn is well above the error of a synchronized clock, given that the Date header has whole seconds.
	skewWarn = 30 * time.Second
	// skewFail is the skew at which AWS rejects signatures.
	skewFail = 5 * time.Minute
)

func checkClock(f *Facts) []Finding {
	c := check{"clock", ""}
	if t := f.Skew.Failure; t != nil {
		return []Finding{c.unchecked(t, "sts:GetCallerIdentity", "")}
	}
	const fix = "synchronize this machine's clock: timedatectl set-ntp true"
	skew := f.Skew.Value
	word := "behind"
	if skew < 0 {
		word = "ahead"
	}
	off := fmt.Sprintf("this machine's clock is %s %s", skew.Abs().Round(time.Second), word)
	switch {
	case skew.Abs() >= skewFail:
		return []Finding{c.bad(Fail, fix, "%s; AWS rejects its signatures", off)}
	case skew.Abs() >= skewWarn:
		return []Finding{c.bad(Warn, fix, "%s; from 5 minutes AWS rejects its signatures", off)}
	}
	return []Finding{c.ok("this machine's clock is within %s of AWS's", skewWarn)}
}

func checkStack(f *Facts) []Finding {
	s := f.Stack.Value
	c := check{"stack", s.Name}
	if t := f.Stack.Failure; t != nil && s.Unmatched == nil {
		return []Finding{c.unchecked(t, "cloudformation:DescribeStacks and ListStackResources",
			"specify its name with --stack and its region with --region, or deploy one: make deploy")}
	}
	name, _ := deployed.SplitAddress(s.Name)
	switch {
	case strings.HasSuffix(s.Status, "_IN_PROGRESS"):
		return []Finding{c.bad(Warn, "wait until it has finished, then run this again", "is being updated: %s", s.Status)}
	case strings.HasSuffix(s.Status, "FAILED") || strings.Contains(s.Status, "ROLLBACK"):
		return []Finding{c.bad(Fail, "see its events: aws cloudformation describe-stack-events --stack-name "+name, "its last update failed: %s", s.Status)}
	case s.Unmatched != nil:
		return []Finding{c.bad(Fail, s.Unmatched.Fix, "%s", s.Unmatched.Problem)}
	}
	if s.OtherEndpoint {
		return []Finding{c.bad(Warn, "name the endpoint's stack with --stack; to have it found, allow yourself cloudformation:ListStacks",
			"%s is not one of its URLs, so the findings may describe two deployments", f.API.URL)}
	}
	return []Finding{c.ok("%s", s.Status)}
}

func checkAPI(f *Facts) []Finding {
	var out []Finding
	fixDenied := "allow yourself execute-api:Invoke on the API; with tokens: --auth token --token-file FILE"
	if f.API.atFunctionURL() {
		fixDenied = "see url.caller; if that is ok, ask for a grant or to be listed in FunctionURLAdmins"
	}
	for _, fn := range Probed() {
		servedBy := fn
		if f.API.atFunctionURL() {
			servedBy = Consume
		}
		c := check{"api." + string(fn), f.API.URL}
		response := f.API.Probes[fn]
		switch t := response.Failure; {
		case t == nil && response.Value == "":
			out = append(out, c.ok("responds"))
		case t == nil:
			out = append(out, c.bad(Fail, fmt.Sprintf("read the log of the function %s", servedBy), "returns an error: %s", response.Value))
		case t.Kind == Denied:
			out = append(out, c.bad(Fail, fixDenied, "denies access: %s", t.Text))
		case t.Kind == NotLookedUp:
			out = append(out, c.unchecked(t, "", ""))
		default:
			out = append(out, c.bad(Fail, "check the URL and the network", "cannot be reached: %s", t.Text))
		}
	}
	if !f.API.atFunctionURL() {
		out = append(out, checkInvoke(f))
	}
	return out
}

func checkInvoke(f *Facts) Finding {
	c := check{"rights.caller", f.Caller.Value.ARN}
	denied := c.bad(Fail, "allow yourself execute-api:Invoke on the API", "IAM does not allow you to call the API")
	return c.expect(f.Invoke.Failure, "iam:SimulatePrincipalPolicy", f.Invoke.Value, denied, "IAM allows you to call the API")
}

const fixVersion = "deploy this program's version, or use the program of the deployed version"

func checkVersion(f *Facts) []Finding {
	out := []Finding{sameDocument(f)}
	c := check{"version", ""}
	version := f.Stack.Value.Version
	switch {
	case f.Stack.Failure != nil && f.Stack.Failure.Kind == Absent:
		return append(out, c.bad(Unknown, "see stack", "not checked"))
	case f.Stack.Failure != nil:
		return append(out, c.unchecked(f.Stack.Failure, "cloudformation:DescribeStacks", ""))
	case f.Stack.Value.Manager.Tool == deployed.GoConstruct:
		return out // it publishes no version, so api.document is all that can be compared
	case version == "" || version == "devel" || f.Program == "devel":
		return append(out, c.bad(Unknown, "build both from a git commit", "deployed version %q, this program %q", version, f.Program))
	case SameVersion(version, f.Program):
		return append(out, c.ok("deployed version %s, the same as this program", version))
	}
	return append(out, c.bad(Warn, fixVersion, "deployed version %s, this program %s", version, f.Program))
}

func sameDocument(f *Facts) Finding {
	c := check{"api.document", f.API.URL}
	if t := f.API.Same.Failure; t != nil && t.Kind == Denied {
		return c.bad(Unknown, "see api.leader", "not checked: the API denies access")
	}
	differs := c.bad(Warn, fixVersion, "the API differs from the one that this program knows")
	return c.expect(f.API.Same.Failure, f.API.permission(), f.API.Same.Value, differs, "the API is the one that this program knows")
}

// shortCommit is the minimum length of the commit hash that git describe prints.
const shortCommit = 7

// SameVersion reports whether two versions identify the same source: they are equal, or stack is git describe output
// for the commit in program's Go pseudo-version.
func SameVersion(stack, program string) bool {
	if stack == program {
		return true
	}
	commit := strings.TrimSuffix(stack, "-dirty")
	dirty := commit != stack
	pseudo, changed := strings.CutSuffix(program, "+dirty")
	if dirty || changed {
		return false // uncommitted changes cannot be compared
	}
	if i := strings.LastIndex(commit, "-g"); i >= 0 {
		commit = commit[i+2:]
	}
	i := strings.LastIndex(pseudo, "-")
	return i >= 0 && len(commit) >= shortCommit && strings.HasPrefix(pseudo[i+1:], commit[:min(len(commit), len(pseudo)-i-1)])
}
