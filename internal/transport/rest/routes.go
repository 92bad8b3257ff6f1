package rest

import (
	"log/slog"
	"net/http"
	"slices"

	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// handlerFunc sends the response to a request, or returns the error to respond with.
type handlerFunc func(s *server, c *call) error

// endpoint is the server's side of a route.
type endpoint struct {
	handle handlerFunc
	review reviewMode
	// audit is the message that is logged after a success. It is set for changes after which somebody may ask where
	// messages went.
	audit string
}

// reviewMode says whether a request can change something that a configuration file declares or relies on. Such
// requests are subject to Deps.Guard and Deps.Review.
type reviewMode int

const (
	reviewNever reviewMode = iota
	reviewAlways
	// reviewIfCreated skips Deps.Review unless the status is 201, because consumers repeat their idempotent creations at
	// every start.
	reviewIfCreated
)

// route is a row of httpapi.Routes with its endpoint.
type route struct {
	httpapi.Route
	endpoint
}

// endpoints returns the endpoint for each httpapi.Route.Operation.
func endpoints() map[string]endpoint {
	return map[string]endpoint{
		"listTopics":    {handle: (*server).listTopics},
		"createTopic":   {handle: body((*server).createTopic), review: reviewIfCreated},
		"getTopic":      {handle: (*server).getTopic},
		"updateTopic":   {handle: body((*server).updateTopic), review: reviewAlways},
		"deleteTopic":   {handle: (*server).deleteTopic, review: reviewAlways, audit: "deleted"},
		"sealTopic":     {handle: body((*server).sealTopic), review: reviewAlways, audit: "sealed"},
		"truncateTopic": {handle: body((*server).truncateTopic), audit: "truncated"},
		"fenceTopic":    {handle: body((*server).fenceTopic), review: reviewAlways},
		"renameTopic":   {handle: body((*server).renameTopic), review: reviewAlways, audit: "renamed"},
		"forkTopic":     {handle: body((*server).forkTopic), review: reviewAlways},
		"pauseTopic":    {handle: body(pauseTopic(true)), audit: "paused"},
		"resumeTopic":   {handle: body(pauseTopic(false)), audit: "resumed"},
		"purgeTopic":    {handle: body((*server).purgeTopic), audit: "purged"},

		"setLink":    {handle: body((*server).setLink), review: reviewAlways},
		"getLink":    {handle: (*server).getLink},
		"deleteLink": {handle: (*server).deleteLink, review: reviewAlways, audit: "deleted"},

		"listSegments":  {handle: (*server).listSegments},
		"splitSegment":  {handle: body((*server).splitSegment)},
		"mergeSegments": {handle: body((*server).mergeSegments)},
		"listEvents":    {handle: (*server).listEvents},

		"produce":          {handle: (*server).produce},
		"createUploads":    {handle: body((*server).createUploads)},
		"submitReferences": {handle: (*server).submitReferences},

		"peek":        {handle: (*server).peek},
		"getMessage":  {handle: (*server).getMessage},
		"readRecords": {handle: (*server).readRecords},

		"listDelayed":   {handle: (*server).listDelayed},
		"getDelayed":    {handle: (*server).getDelayed},
		"editDelayed":   {handle: body((*server).editDelayed)},
		"cancelDelayed": {handle: (*server).cancelDelayed},

		"listSchedules":  {handle: (*server).listSchedules},
		"setSchedule":    {handle: body((*server).putSchedule), review: reviewAlways},
		"getSchedule":    {handle: (*server).getSchedule},
		"deleteSchedule": {handle: (*server).deleteSchedule, review: reviewAlways, audit: "deleted"},

		"listSubscriptions":  {handle: (*server).listSubscriptions},
		"createSubscription": {handle: body((*server).createSubscription), review: reviewIfCreated},
		"getSubscription":    {handle: (*server).getSubscription},
		"updateSubscription": {handle: body((*server).updateSubscription), review: reviewAlways},
		"deleteSubscription": {handle: (*server).deleteSubscription, review: reviewAlways, audit: "deleted"},
		"seek":               {handle: body((*server).seek)},
		"pauseSubscription":  {handle: body(pauseSubscription(true)), audit: "paused"},
		"resumeSubscription": {handle: body(pauseSubscription(false)), audit: "resumed"},
		"purgeSubscription":  {handle: body((*server).purgeSubscription), audit: "purged"},

		"claim":   {handle: body((*server).claim)},
		"ack":     {handle: body((*server).ack)},
		"release": {handle: body((*server).release)},
		"extend":  {handle: body((*server).extend)},

		"setTrigger":    {handle: body((*server).setTrigger), review: reviewAlways, audit: "trigger set"},
		"getTrigger":    {handle: (*server).getTrigger},
		"deleteTrigger": {handle: (*server).deleteTrigger, review: reviewAlways, audit: "trigger removed"},
		"listTriggers":  {handle: (*server).listTriggers},

		"listDeadLetterSources": {handle: (*server).listDeadLetterSources},
		"startRedrive":          {handle: body((*server).startRedrive), audit: "redrive started"},
		"listRedrives":          {handle: (*server).listRedrives},
		"getRedrive":            {handle: onRedrive(Redrives.Get)},
		"cancelRedrive":         {handle: onRedrive(Redrives.Cancel)},

		"follow":            {handle: body((*server).follow)},
		"pollSegments":      {handle: body((*server).pollSegments)},
		"listReaderGroups":  {handle: (*server).listGroups},
		"getReaderGroup":    {handle: (*server).getGroup},
		"deleteReaderGroup": {handle: (*server).deleteGroup, audit: "deleted"},
		"joinReaderGroup":   {handle: body((*server).joinGroup)},
		"heartbeat":         {handle: body((*server).heartbeat)},
		"checkpoint":        {handle: body((*server).checkpoint)},
		"leaveReaderGroup":  {handle: body((*server).leaveGroup)},

		"health":  {handle: (*server).health},
		"ready":   {handle: (*server).ready},
		"metrics": {handle: (*server).metrics},
		"fsck":    {handle: (*server).check},
		"backup":  {handle: (*server).backup},
		"openapi": {handle: (*server).spec},
	}
}

// The paths that get special treatment.
const (
	pathTopic   = "/v1/topics/{topic}"
	pathTrigger = pathTopic + "/subscriptions/{subscription}/trigger"
	pathMessage = pathTopic + "/messages/{id}"
	pathDelayed = pathTopic + "/delayed/{id}"
	pathObjects = "/v1/objects/"
	pathHealth  = "/healthz"
	pathReady   = "/readyz"
)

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
func (s *server) serve(route *route, w http.ResponseWriter, r *http.Request) error {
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
func (s *server) handle(route *route, c *call) error {
	if s.guards(c.token()) {
		c.guarded = route.review != reviewNever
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
