package rest

import (
	"log/slog"
	"net/http"
	"slices"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Route declares one call of the API. Dispatch and parsing, the routes of API Gateway (infra/spillway) and the test of
// docs/openapi.yaml use it.
type Route struct {
	Method, Pattern string
	// Function is the AWS Lambda function that handles the call; empty if only a server has it.
	Function string
	// Query are the allowed query parameters; "*" allows and ignores any.
	Query []string

	handle handlerFunc
}

// handlerFunc sends the response of a call, or returns the error to respond with.
type handlerFunc func(s *server, c *call) error

const (
	pathTopic        = "/v1/topics/{topic}"
	pathSubscription = pathTopic + "/subscriptions/{subscription}"
	pathGroup        = pathTopic + "/readers/{group}"
	pathSegment      = pathTopic + "/segments/{segment}"
	pathMessage      = pathTopic + "/messages/{id}"
	pathDelayed      = pathTopic + "/delayed/{id}"
	pathLink         = "/v1/links/{link}"
	pathObjects      = "/v1/objects/"
	pathHealth       = "/healthz"
	pathReady        = "/readyz"

	// The functions, as infra/spillway names them. Only produce has the right to write objects, so it handles all calls that
	// write message bodies. Calls that may wait for seconds are not the leader's, of which few may run at once.
	produceFunction = "produce"
	consumeFunction = "consume"
	leaderFunction  = "leader"
)

// Routes lists the calls of the API. Presigned object URLs are opaque to callers and not part of it.
func Routes() []Route {
	paged := []string{"limit", "cursor"}
	return slices.Concat(topicRoutes(paged), consumerRoutes(paged), serverRoutes())
}

func topicRoutes(paged []string) []Route {
	return []Route{
		{"GET", "/v1/topics", leaderFunction, append(paged, "prefix"), (*server).listTopics},
		{"PUT", pathTopic, leaderFunction, nil, body((*server).createTopic)},
		{"GET", pathTopic, leaderFunction, nil, (*server).getTopic},
		{"PATCH", pathTopic, leaderFunction, nil, body((*server).updateTopic)},
		{"DELETE", pathTopic, leaderFunction, []string{wire.QueryIfEmpty}, (*server).deleteTopic},
		{"GET", pathTopic + "/segments", leaderFunction, append(paged, "state"), (*server).listSegments},
		{"GET", pathSegment + "/records", consumeFunction, []string{"offset", "limit", "wait", "topic_id", "include_redriven"}, (*server).readRecords},
		{"POST", pathSegment + "/split", leaderFunction, nil, body((*server).splitSegment)},
		{"POST", pathTopic + "/segments/merge", leaderFunction, nil, body((*server).mergeSegments)},
		{"GET", "/v1/events", leaderFunction, append(paged, "topic"), (*server).listEvents},

		{"POST", pathTopic + "/seal", consumeFunction, nil, body((*server).sealTopic)},
		{"POST", pathTopic + "/truncate", consumeFunction, nil, body((*server).truncateTopic)},
		{"PUT", pathTopic + "/fence", consumeFunction, nil, body((*server).fenceTopic)},
		{"POST", pathTopic + "/rename", leaderFunction, nil, body((*server).renameTopic)},
		{"POST", pathTopic + "/fork", leaderFunction, nil, body((*server).forkTopic)},
		{"GET", pathTopic + "/dead-letter-sources", consumeFunction, paged, (*server).listDeadLetterSources},
		{"PUT", pathLink, leaderFunction, nil, body((*server).setLink)},
		{"GET", pathLink, leaderFunction, nil, (*server).getLink},
		{"DELETE", pathLink, leaderFunction, nil, (*server).deleteLink},

		{"POST", pathTopic + "/messages", produceFunction, []string{wire.QueryExpectedOffset}, (*server).produce},
		{"GET", pathTopic + "/messages", consumeFunction, append(paged, "segment", "offset", "from", "include_delayed", "subscription"), (*server).peek},
		{"GET", pathMessage, consumeFunction, nil, (*server).getMessage},
		{"POST", pathTopic + "/uploads", produceFunction, nil, body((*server).createUploads)},
		{"POST", pathTopic + "/references", produceFunction, nil, (*server).submitReferences},

		{"GET", pathTopic + "/delayed", consumeFunction, paged, (*server).listDelayed},
		{"GET", pathDelayed, consumeFunction, nil, (*server).getDelayed},
		{"PATCH", pathDelayed, produceFunction, nil, body((*server).editDelayed)},
		{"DELETE", pathDelayed, consumeFunction, nil, (*server).cancelDelayed},

		// Only the leader has the data of time zones.
		{"GET", pathTopic + "/schedules", leaderFunction, paged, (*server).listSchedules},
		{"PUT", pathSchedule, leaderFunction, nil, body((*server).putSchedule)},
		{"GET", pathSchedule, leaderFunction, nil, (*server).getSchedule},
		{"DELETE", pathSchedule, leaderFunction, nil, (*server).deleteSchedule},
	}
}

func consumerRoutes(paged []string) []Route {
	return []Route{
		{"GET", pathTopic + "/subscriptions", consumeFunction, paged, (*server).listSubscriptions},
		{"PUT", pathSubscription, consumeFunction, nil, body((*server).createSubscription)},
		{"GET", pathSubscription, consumeFunction, nil, (*server).getSubscription},
		{"PATCH", pathSubscription, consumeFunction, nil, body((*server).updateSubscription)},
		{"DELETE", pathSubscription, consumeFunction, nil, (*server).deleteSubscription},
		{"POST", pathSubscription + "/claims", consumeFunction, nil, body((*server).claim)},
		{"POST", pathSubscription + "/ack", consumeFunction, nil, body((*server).ack)},
		{"POST", pathSubscription + "/release", consumeFunction, nil, body((*server).release)},
		{"POST", pathSubscription + "/extend", consumeFunction, nil, body((*server).extend)},
		{"POST", pathSubscription + "/seek", consumeFunction, nil, body((*server).seek)},

		{"POST", pathTopic + "/pause", consumeFunction, nil, body(pauseTopic(true))},
		{"POST", pathTopic + "/resume", consumeFunction, nil, body(pauseTopic(false))},
		{"POST", pathTopic + "/purge", consumeFunction, nil, body((*server).purgeTopic)},
		{"POST", pathSubscription + "/pause", consumeFunction, nil, body(pauseSubscription(true))},
		{"POST", pathSubscription + "/resume", consumeFunction, nil, body(pauseSubscription(false))},
		{"POST", pathSubscription + "/purge", consumeFunction, nil, body((*server).purgeSubscription)},

		{"PUT", pathTrigger, consumeFunction, nil, body((*server).setTrigger)},
		{"GET", pathTrigger, consumeFunction, nil, (*server).getTrigger},
		{"DELETE", pathTrigger, consumeFunction, nil, (*server).deleteTrigger},
		{"GET", pathTopic + "/triggers", consumeFunction, paged, (*server).listTriggers},

		{"POST", pathTopic + "/redrive", consumeFunction, nil, body((*server).startRedrive)},
		{"GET", pathTopic + "/redrive", consumeFunction, paged, (*server).listRedrives},
		{"GET", pathTopic + "/redrive/{id}", consumeFunction, nil, onRedrive(Redrives.Get)},
		{"DELETE", pathTopic + "/redrive/{id}", consumeFunction, nil, onRedrive(Redrives.Cancel)},

		{"POST", pathTopic + "/follow", consumeFunction, nil, body((*server).follow)},
		{"POST", pathTopic + "/poll", consumeFunction, nil, body((*server).pollSegments)},
		{"GET", pathTopic + "/readers", consumeFunction, paged, (*server).listGroups},
		{"GET", pathGroup, consumeFunction, nil, (*server).getGroup},
		{"DELETE", pathGroup, consumeFunction, nil, (*server).deleteGroup},
		{"POST", pathGroup + "/join", consumeFunction, nil, body((*server).joinGroup)},
		{"POST", pathGroup + "/heartbeat", consumeFunction, nil, body((*server).heartbeat)},
		{"POST", pathGroup + "/checkpoint", consumeFunction, nil, body((*server).checkpoint)},
		{"POST", pathGroup + "/leave", consumeFunction, nil, body((*server).leaveGroup)},
	}
}

func serverRoutes() []Route {
	anything := []string{"*"}
	return []Route{
		{"GET", pathHealth, leaderFunction, anything, (*server).health},
		{"GET", pathReady, leaderFunction, anything, (*server).ready},
		{"GET", "/metrics", "", anything, (*server).metrics},
		{"POST", "/fsck", "", []string{"bodies", "folder", "repair"}, (*server).check},
		{"POST", "/backup", "", []string{"folder"}, (*server).backup},
		{"GET", "/v1/openapi.yaml", leaderFunction, anything, (*server).spec},
	}
}

// call is a request with its parsed path and query parameters. Those that the route does not have are empty.
type call struct {
	*http.Request
	w http.ResponseWriter

	topic, subscription string
	group, link         string
	segment             queue.SegmentID
	message             queue.MessageID
	delayed             queue.DelayedID

	query  query
	limit  int // defaults to queue.DefaultPageSize
	cursor string

	// outcome is what the handler adds to the line of logChange.
	outcome slog.Attr
	// newName is the name that a rename or fork creates.
	newName string
	// guarded: the request must pass Deps.Guard.
	guarded bool
}

// body adapts a handler that takes the JSON body of its call.
func body[T any](handle func(s *server, c *call, in *T) error) handlerFunc {
	return func(s *server, c *call) error {
		in := new(T)
		if c.guarded {
			return s.handleGuarded(c, in, func() error { return handle(s, c, in) })
		}
		if err := s.readJSON(c.w, c.Request, in); err != nil {
			return err
		}
		if err := c.permitBody(in); err != nil {
			return err
		}
		return handle(s, c, in)
	}
}

// serve parses a request as its route declares and handles it.
func (s *server) serve(route *Route, w http.ResponseWriter, r *http.Request) error {
	c := &call{w: w}
	c.Request = c.token().scoped(r)
	if err := c.parsePath(); err != nil {
		return err
	}
	if !slices.Contains(route.Query, "*") {
		if err := c.parseQuery(route.Query); err != nil {
			return err
		}
	}
	if r.Method != http.MethodGet && (r.Method != http.MethodPatch || c.Pattern == pathDelayed) && len(r.Header.Values(wire.HeaderIfMatch)) > 0 {
		return queue.Invalid(wire.HeaderIfMatch, nil, "cannot be used here: only PATCH of a topic or a subscription heeds it")
	}
	if err := c.permit(route); err != nil {
		return err
	}
	if err := s.permitThroughLink(route, c); err != nil {
		return err
	}
	s.reviewOnSuccess(route, c)
	if err := s.handle(route, c); err != nil {
		return err
	}
	s.logChange(route, c)
	return nil
}

// handle calls the handler of a route. A guarded request that has a body is checked in body, once that is decoded.
func (s *server) handle(route *Route, c *call) error {
	if s.guards(c.token()) {
		c.guarded, _ = route.needsReview()
	}
	if c.guarded && route.Method == http.MethodDelete {
		return s.handleGuarded(c, nil, func() error { return route.handle(s, c) })
	}
	return route.handle(s, c)
}

func (c *call) parsePath() (err error) {
	if c.link = c.PathValue("link"); c.link != "" {
		return queue.ValidateTopicName("link", c.link)
	}
	if c.topic = c.PathValue("topic"); c.topic == "" {
		return nil // all other path parameters are below a topic
	}
	if err := queue.ValidateTopicName("topic", c.topic); err != nil {
		return err
	}
	if c.subscription = c.PathValue("subscription"); c.subscription != "" {
		return queue.ValidateSubscriptionName("subscription", c.subscription)
	}
	if c.group = c.PathValue("group"); c.group != "" {
		return queue.ValidateSubscriptionName("group", c.group)
	}
	if c.segment = queue.SegmentID(c.PathValue("segment")); c.segment != "" && !queue.ValidID(string(c.segment)) {
		return queue.Invalid("segment", nil, "is not a segment id")
	}
	switch c.Pattern {
	case pathMessage:
		c.message, err = queue.ParseMessageID(c.PathValue("id"))
	case pathDelayed:
		c.delayed, err = queue.ParseDelayedID(c.PathValue("id"))
	}
	return err
}

func (c *call) parseQuery(known []string) (err error) {
	if c.query, err = parseQuery(c.URL.RawQuery, known); err != nil {
		return err
	}
	if c.limit, err = c.query.limit(); err != nil {
		return err
	}
	c.cursor, err = c.query.cursor()
	return err
}

// noContent responds with 204 unless there is an error.
func (c *call) noContent(err error) error {
	if err == nil {
		c.w.WriteHeader(http.StatusNoContent)
	}
	return err
}

// statusOf is 201 for a PUT that has created its subject, and 200 for one that found it with the same configuration.
func statusOf(created bool) int {
	if created {
		return http.StatusCreated
	}
	return http.StatusOK
}
