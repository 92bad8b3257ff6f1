package grant

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// AllNames is the name that stands for every topic and link.
	AllNames = "*"
	// nameParameter stands for the topic or link in a template, which is otherwise a pattern.
	nameParameter = "{name}"
)

// Grant is a set of routes that can be allowed for some names.
type Grant struct {
	routes []httpapi.Route
	// anyTarget allows the routes that reach other topics for every name, and not only for AllNames.
	anyTarget bool
}

// Rights returns the rights that can be granted in IAM. The others have no route at API Gateway.
func Rights() []httpapi.Right {
	return slices.DeleteFunc(httpapi.Rights(), func(r httpapi.Right) bool { return r == httpapi.RightMetrics })
}

// ForRight returns the routes of a right, without those on which IAM would allow more than a token with the right can do.
func ForRight(right httpapi.Right) (Grant, error) {
	if !slices.Contains(Rights(), right) {
		return Grant{}, fmt.Errorf("the right %q cannot be granted in IAM; use one of %v", right, Rights())
	}
	return forRight(right), nil
}

func forRight(right httpapi.Right) Grant {
	return selectRoutes(func(r httpapi.Route) bool {
		return right == httpapi.RightAdmin || slices.Contains(r.Rights, right) && !exceedsRight(r, right)
	})
}

// exceedsRight reports whether a token with the right, which is not admin, gets less from a route than an admin does.
// IAM sees only the method and the path, so all its callers get what an admin gets.
func exceedsRight(r httpapi.Route, right httpapi.Right) bool {
	switch r.Operation {
	case "getTrigger", "listTriggers":
		return true // the URL of a webhook may contain a secret
	case "changePending", "startRedrive":
		return true // the body can also discard or skip messages
	case "createSubscription":
		return true // the body can name a dead-letter topic, which needs the right to send there
	case "listSubscriptions", "getSubscription", "listPending", "getMessageStatus", "listSchedules", "getSchedule",
		"listRedrives", "getRedrive", "cancelRedrive", "dryRunRedrive", "getJobQueue":
		return right != httpapi.RightRead && right != httpapi.RightConsume // they show keys, headers or failure reasons
	case "dryRunTopic":
		return right == httpapi.RightSend || right == httpapi.RightProduce // it shows the progress of consumers
	}
	return false
}

// reachesOtherTopics reports whether a route shows or affects more than the name in its path, which IAM cannot limit.
// Such a route is granted only for AllNames.
func reachesOtherTopics(r httpapi.Route) bool {
	switch r.Operation {
	case "getIdentity", "openapi":
		return false
	case "listDeadLetterSources", "listDependents":
		return true
	case "renameTopic", "forkTopic", "setLink", "createSubscription", "updateSubscription", "startRedrive", "setTrigger":
		return true // the body names a second topic or a target
	case "createJobQueue":
		return true // it also creates the topics of results and dead letters
	}
	return !strings.Contains(template(r), nameParameter)
}

// The grants below are the construct's methods other than Grant. Deployed apps rely on their exact routes.

// Produce allows sending messages.
func Produce() Grant {
	return forRight(httpapi.RightSend).only("getTopic", "produce", "produceRaw", "createUploads", "submitReferences")
}

// Consume allows claiming and settling the messages of subscriptions.
func Consume() Grant {
	return forRight(httpapi.RightConsume).only("getTopic", "getSubscription", "claim", "ack", "release", "extend")
}

// Settle allows settling and extending the messages of one subscription, but not claiming them.
func Settle(subscription string) Grant {
	return Consume().only("ack", "release", "extend").with("{subscription}", subscription)
}

// Read allows reading a topic as a log.
func Read() Grant {
	return forRight(httpapi.RightConsume).only("getTopic", "readRecords", "follow", "pollSegments",
		"getReaderGroup", "joinReaderGroup", "heartbeat", "checkpoint", "leaveReaderGroup")
}

// ReadOnly allows the requests that change nothing.
func ReadOnly() Grant { return forRight(httpapi.RightRead).without("openapi", "openJobQueue") }

// Monitor allows reading counts and settings.
func Monitor() Grant {
	return forRight(httpapi.RightMonitor).without("openapi", "dryRunSubscription", "openJobQueue")
}

// Pause allows pausing and resuming.
func Pause() Grant {
	return forRight(httpapi.RightOperate).only("pauseTopic", "resumeTopic", "pauseSubscription", "resumeSubscription")
}

// Purge allows purging, and its dry runs.
func Purge() Grant {
	return forRight(httpapi.RightAdmin).only("purgeTopic", "purgeSubscription", "dryRunTopic", "dryRunSubscription")
}

// Fence allows setting the fencing token.
func Fence() Grant { return forRight(httpapi.RightAdmin).only("fenceTopic") }

// Link allows managing links, whatever their target.
func Link() Grant {
	g := forRight(httpapi.RightAdmin).only("getLink", "setLink", "deleteLink")
	g.anyTarget = true
	return g
}

func methodGrants() []Grant {
	return []Grant{Produce(), Consume(), Read(), ReadOnly(), Monitor(), Pause(), Purge(), Fence(), Link()}
}

// selectRoutes returns the routes of API Gateway for which keep is true.
func selectRoutes(keep func(httpapi.Route) bool) Grant {
	return Grant{routes: slices.DeleteFunc(httpapi.Routes(), func(r httpapi.Route) bool { return r.Function == "" || !keep(r) })}
}

func (g Grant) only(operations ...string) Grant {
	g.routes = slices.DeleteFunc(g.routes, func(r httpapi.Route) bool { return !slices.Contains(operations, r.Operation) })
	return g
}

func (g Grant) without(operations ...string) Grant {
	g.routes = slices.DeleteFunc(g.routes, func(r httpapi.Route) bool { return slices.Contains(operations, r.Operation) })
	return g
}

// with replaces a parameter in the paths.
func (g Grant) with(parameter, value string) Grant {
	for i := range g.routes {
		g.routes[i].Pattern = strings.Replace(g.routes[i].Pattern, parameter, value, 1)
	}
	return g
}

// templates returns the routes that the grant allows for a name.
func (g Grant) templates(name string) (templates []string) {
	for _, r := range g.routes {
		if t := template(r); !slices.Contains(templates, t) && (name == AllNames || g.anyTarget || !reachesOtherTopics(r)) {
			templates = append(templates, t)
		}
	}
	return templates
}

// template returns "METHOD PATH", with nameParameter for the topic or link and * for the other parameters. A wait for many jobs
// has the template of the lookup of one, which matches it anyway, and has the same rights.
func template(r httpapi.Route) string {
	segments := strings.Split(r.Pattern, "/")
	for i, segment := range segments {
		if parameter, suffix, _ := strings.Cut(segment, "}"); parameter == "{topic" || parameter == "{link" {
			segments[i] = nameParameter + suffix
		} else if strings.HasPrefix(segment, "{") || segment == "wait" {
			segments[i] = "*"
		}
	}
	return r.Method + " " + strings.Join(segments, "/")
}

func expand(templates []string, name string) []string {
	patterns := make([]string, len(templates))
	for i, t := range templates {
		patterns[i] = strings.Replace(t, nameParameter, name, 1)
	}
	return patterns
}

// ValidateName accepts what a token's grant accepts: a name, a prefix followed by *, or AllNames. With a wildcard anywhere
// else, a right's patterns could match routes of other topics that the functions do not check.
func ValidateName(name string) error {
	example := name
	if prefix, ok := strings.CutSuffix(name, "*"); ok {
		example = prefix + "x"
	}
	if err := queue.ValidateTopicName("name", example); err != nil {
		return fmt.Errorf(`%q is not a topic's name, a prefix such as "shop.*", or "*": %w`, name, err)
	}
	return nil
}

// HasWildcard reports whether a name or pattern has one of IAM's wildcards.
func HasWildcard(text string) bool { return strings.ContainsAny(text, "*?") }
