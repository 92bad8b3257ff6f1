package rest

import (
	"net/http"
	"slices"

	"github.com/spillway-mq/spillway/internal/features/redrive"
	"github.com/spillway-mq/spillway/pkg/httpapi"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// handlerFunc sends the response to a request, or returns the error to respond with.
type handlerFunc func(s *server, c *requestContext) error

// endpoint is the server's side of a route.
type endpoint struct {
	handle handlerFunc
	review reviewMode
	// audit applies to every method but GET.
	audit Audit
	// noBarrier exempts a route other than a GET from the barrier before its response (see requireBarrier). It is for
	// routes that change nothing, and for frequent ones whose service waits only if its result rests on a read.
	// tests/system/standby checks both.
	noBarrier bool
}

// reviewMode says whether a request can change something that a configuration file declares or relies on. Such
// requests are subject to Deps.Guard and Deps.Review.
type reviewMode int

const (
	reviewNever reviewMode = iota
	reviewAlways
	// reviewIfCreated skips Deps.Review unless the status is 201, because consumers repeat their idempotent creations
	// at every start.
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
		"createTopic":   {handle: withBody((*server).createTopic), review: reviewIfCreated, audit: "created"},
		"getTopic":      {handle: (*server).getTopic},
		"updateTopic":   {handle: withBody((*server).updateTopic), review: reviewAlways, audit: "updated"},
		"deleteTopic":   {handle: (*server).deleteTopic, review: reviewAlways, audit: "deleted"},
		"sealTopic":     {handle: withBody((*server).sealTopic), review: reviewAlways, audit: "sealed"},
		"truncateTopic": {handle: withBody((*server).truncateTopic), audit: "truncated"},
		"fenceTopic":    {handle: withBody((*server).fenceTopic), review: reviewAlways, audit: "fence changed"},
		"renameTopic":   {handle: withBody((*server).renameTopic), review: reviewAlways, audit: "renamed"},
		"forkTopic":     {handle: withBody((*server).forkTopic), review: reviewAlways, audit: "forked"},
		"pauseTopic":    {handle: withBody(pauseTopic(true)), audit: "paused"},
		"resumeTopic":   {handle: withBody(pauseTopic(false)), audit: "resumed"},
		"purgeTopic":    {handle: withBody((*server).purgeTopic), audit: "purged"},

		"createJobQueue": {handle: withBody((*server).createJobQueue), review: reviewIfCreated, audit: "created"},
		"openJobQueue":   {handle: withBody((*server).openJobQueue), noBarrier: true, audit: ReadOnly},
		"getJobQueue":    {handle: (*server).getJobQueue},

		"setLink":    {handle: withBody((*server).setLink), review: reviewAlways, audit: "link set"},
		"getLink":    {handle: (*server).getLink},
		"deleteLink": {handle: (*server).deleteLink, review: reviewAlways, audit: "deleted"},

		"listSegments":  {handle: (*server).listSegments},
		"splitSegment":  {handle: withBody((*server).splitSegment), audit: "segment split"},
		"mergeSegments": {handle: withBody((*server).mergeSegments), audit: "segments merged"},
		"listEvents":    {handle: (*server).listEvents},

		"produce":          {handle: (*server).produce, noBarrier: true, audit: MessageTraffic},
		"produceRaw":       {handle: (*server).produceRaw, noBarrier: true, audit: MessageTraffic},
		"createUploads":    {handle: withBody((*server).createUploads), noBarrier: true, audit: MessageTraffic},
		"submitReferences": {handle: (*server).submitReferences, noBarrier: true, audit: MessageTraffic},

		"peek":        {handle: (*server).peek},
		"getMessage":  {handle: (*server).getMessage},
		"getResult":   {handle: (*server).getResult},
		"readRecords": {handle: (*server).readRecords},

		"waitForResults": {handle: (*server).waitForResults},
		"waitForJobs":    {handle: (*server).waitForJobs},

		"getJob":    {handle: (*server).getJob},
		"cancelJob": {handle: (*server).cancelJob, audit: "job cancelled"},
		"retryJob":  {handle: (*server).retryJob, audit: "job retried"},

		"listDelayed":   {handle: (*server).listDelayed},
		"getDelayed":    {handle: (*server).getDelayed},
		"editDelayed":   {handle: withBody((*server).editDelayed), noBarrier: true, audit: "delayed message edited"},
		"cancelDelayed": {handle: (*server).cancelDelayed, noBarrier: true, audit: "delayed message cancelled"},

		// Applications reschedule jobs as often as they send them, and a name may be personal data.
		"getNamed":     {handle: (*server).getNamed},
		"replaceNamed": {handle: (*server).replaceNamed, noBarrier: true, audit: MessageTraffic},
		"cancelNamed":  {handle: (*server).cancelNamed, noBarrier: true, audit: MessageTraffic},

		"listSchedules":  {handle: (*server).listSchedules},
		"setSchedule":    {handle: withBody((*server).putSchedule), review: reviewAlways, audit: "schedule set"},
		"getSchedule":    {handle: (*server).getSchedule},
		"deleteSchedule": {handle: (*server).deleteSchedule, review: reviewAlways, audit: "deleted"},

		"getOverview":        {handle: (*server).getOverview},
		"listSubscriptions":  {handle: (*server).listSubscriptions},
		"createSubscription": {handle: withBody((*server).createSubscription), review: reviewIfCreated, audit: "created"},
		"getSubscription":    {handle: (*server).getSubscription},
		"updateSubscription": {handle: withBody((*server).updateSubscription), review: reviewAlways, audit: "updated"},
		"deleteSubscription": {handle: (*server).deleteSubscription, review: reviewAlways, audit: "deleted"},
		"seek":               {handle: withBody((*server).seek), audit: "position changed"},
		"pauseSubscription":  {handle: withBody(pauseSubscription(true)), audit: "paused"},
		"resumeSubscription": {handle: withBody(pauseSubscription(false)), audit: "resumed"},
		"purgeSubscription":  {handle: withBody((*server).purgeSubscription), audit: "purged"},
		"dismissProblem":     {handle: withBody((*server).dismissProblem), audit: "dismissed"},

		"claim":   {handle: withBody((*server).claim), noBarrier: true, audit: MessageTraffic},
		"ack":     {handle: withBody((*server).ack), noBarrier: true, audit: MessageTraffic},
		"release": {handle: withBody((*server).release), noBarrier: true, audit: MessageTraffic},
		"extend":  {handle: withBody((*server).extend), noBarrier: true, audit: MessageTraffic},
		"endPoll": {handle: (*server).endPoll, noBarrier: true, audit: MessageTraffic},

		"getMessageStatus": {handle: (*server).getMessageStatus},

		"listPending":   {handle: (*server).listPending},
		"changePending": {handle: withBody((*server).changePending), audit: "pending messages changed"},

		"setTrigger":    {handle: withBody((*server).setTrigger), review: reviewAlways, audit: "trigger set"},
		"getTrigger":    {handle: (*server).getTrigger},
		"deleteTrigger": {handle: (*server).deleteTrigger, review: reviewAlways, audit: "trigger removed"},
		"listTriggers":  {handle: (*server).listTriggers},

		"listDeadLetterSources": {handle: (*server).listDeadLetterSources},
		"listDeadLetters":       {handle: (*server).listDeadLetters},
		"listDeadLetterReasons": {handle: (*server).listDeadLetterReasons},
		"startRedrive":          {handle: (*server).startRedrive, audit: "redrive started"},
		"listRedrives":          {handle: (*server).listRedrives},
		"getRedrive":            {handle: onRedrive((*redrive.Service).Get)},
		"cancelRedrive":         {handle: onRedrive((*redrive.Service).Cancel), audit: "redrive cancelled"},

		"listDependents":     {handle: (*server).listDependents},
		"dryRunTopic":        {handle: withBody((*server).dryRunTopic), noBarrier: true, audit: ReadOnly},
		"dryRunSubscription": {handle: withBody((*server).dryRunSubscription), noBarrier: true, audit: ReadOnly},
		"dryRunRedrive":      {handle: (*server).dryRunRedrive, noBarrier: true, audit: ReadOnly},

		"follow":              {handle: withBody((*server).follow), noBarrier: true, audit: MessageTraffic},
		"pollSegments":        {handle: withBody((*server).pollSegments), noBarrier: true, audit: MessageTraffic},
		"listReaderGroups":    {handle: (*server).listGroups},
		"getReaderGroup":      {handle: (*server).getGroup},
		"updateReaderGroup":   {handle: withBody((*server).updateGroup), audit: "updated"},
		"deleteReaderGroup":   {handle: (*server).deleteGroup, audit: "deleted"},
		"dismissGroupProblem": {handle: withBody((*server).dismissGroupProblem), audit: "dismissed"},
		"joinReaderGroup":     {handle: withBody((*server).joinGroup), audit: MessageTraffic},
		"heartbeat":           {handle: withBody((*server).heartbeat), noBarrier: true, audit: MessageTraffic},
		"checkpoint":          {handle: withBody((*server).checkpoint), noBarrier: true, audit: MessageTraffic},
		"leaveReaderGroup":    {handle: withBody((*server).leaveGroup), audit: MessageTraffic},

		"getIdentity": {handle: (*server).getIdentity},
		"listServers": {handle: (*server).listServers},

		"health":  {handle: (*server).health},
		"ready":   {handle: (*server).ready},
		"metrics": {handle: (*server).metrics},
		"fsck":    {handle: (*server).check, noBarrier: true, audit: "repaired"},
		"backup":  {handle: (*server).backup, noBarrier: true, audit: "backup sent"},
		"openapi": {handle: (*server).spec},
	}
}

// The paths that get special treatment.
const (
	pathTopic   = "/v1/topics/{topic}"
	pathTrigger = pathTopic + "/subscriptions/{subscription}/trigger"
	pathDelayed = pathTopic + "/delayed/{id}"
	pathObjects = "/v1/objects/"
	pathHealth  = "/healthz"
	pathReady   = "/readyz"
)

// requestContext is a request with its response writer and its parsed path and query parameters. Parameters that the
// route does not have are empty.
type requestContext struct {
	*http.Request
	w *responseWriter

	topic, subscription string
	group, link         string
	segment             queue.SegmentID
	delayed             queue.DelayedID

	query  query
	limit  int // defaults to queue.DefaultPageSize
	cursor string
	// bodyBytes is how many bytes to return of each body, or nil for whole bodies.
	bodyBytes *int

	// newName is the name that a rename or fork creates.
	newName string
	// guarded reports that the request must pass Deps.Guard.
	guarded bool
}

// withBody adapts a handler that takes the request's decoded JSON body.
func withBody[T any](handle func(s *server, c *requestContext, in *T) error) handlerFunc {
	return func(s *server, c *requestContext) error {
		in := new(T)
		if c.guarded {
			return s.handleGuarded(c, in, func() error { return handle(s, c, in) })
		}
		if err := s.readJSON(c.w, c.Request, in); err != nil {
			return err
		}
		if err := c.authorizeBody(in); err != nil {
			return err
		}
		return handle(s, c, in)
	}
}

// serve parses, authorizes and handles a request to a route.
func (s *server) serve(route *route, w http.ResponseWriter, r *http.Request) error {
	c := &requestContext{Request: r, w: w.(*responseWriter)}
	if err := c.parsePath(); err != nil {
		return err
	}
	if !slices.Contains(route.Query, "*") {
		if err := c.parseQuery(route.Query); err != nil {
			return err
		}
	}
	if r.Method != http.MethodGet && (r.Method != http.MethodPatch || c.Pattern == pathDelayed) && len(r.Header.Values(wire.HeaderIfMatch)) > 0 {
		return queue.Invalid(wire.HeaderIfMatch, nil, "is supported only for PATCH of a topic or a subscription")
	}
	if err := s.authorize(route, c); err != nil {
		return err
	}
	if route.Method != http.MethodGet && route.audit.IsLogged() {
		c.Request = s.beginAudit(c.w, c.Request, route.audit, route.Operation, Subject{
			Topic: c.topic, Subscription: c.subscription, Group: c.group, Link: c.link,
			Schedule: c.PathValue("schedule"), ID: c.PathValue("id"),
		})
	}
	s.announceOwner(c)
	s.reviewOnSuccess(route, c)
	if route.Method != http.MethodGet && !route.noBarrier {
		s.requireBarrier(c)
	}
	if err := s.handle(route, c); err != nil {
		return c.w.awaitDurability(err)
	}
	return nil
}

// handle calls the handler of a route. A guarded request with a body is checked in withBody, after the body has been
// decoded.
func (s *server) handle(route *route, c *requestContext) error {
	if s.isGuarded(c.Context(), c.token()) {
		c.guarded = route.review != reviewNever
	}
	if c.guarded && route.Method == http.MethodDelete {
		return s.handleGuarded(c, nil, func() error { return route.handle(s, c) })
	}
	return route.handle(s, c)
}

func (c *requestContext) parsePath() (err error) {
	c.link = c.PathValue("link")
	if c.link != "" {
		return queue.ValidateTopicName("link", c.link)
	}
	c.topic = c.PathValue("topic")
	if c.topic == "" {
		return nil // all other path parameters are below a topic
	}
	if err := queue.ValidateTopicName("topic", c.topic); err != nil {
		return err
	}
	c.subscription = c.PathValue("subscription")
	if c.subscription != "" {
		if err := queue.ValidateSubscriptionName("subscription", c.subscription); err != nil {
			return err
		}
	}
	c.group = c.PathValue("group")
	if c.group != "" {
		return queue.ValidateSubscriptionName("group", c.group)
	}
	c.segment = queue.SegmentID(c.PathValue("segment"))
	if c.segment != "" && !queue.ValidID(string(c.segment)) {
		return queue.Invalid("segment", nil, "is not a segment id")
	}
	if c.Pattern == pathDelayed {
		c.delayed, err = queue.ParseDelayedID(c.PathValue("id"))
	}
	return err
}

func (c *requestContext) parseQuery(known []string) (err error) {
	if c.query, err = parseQuery(c.URL.RawQuery, known); err != nil {
		return err
	}
	if c.limit, err = c.query.limit(); err != nil {
		return err
	}
	if c.bodyBytes, err = c.query.bodyBytes(); err != nil {
		return err
	}
	c.cursor, err = c.query.cursor()
	return err
}

// noContent responds with 204 unless there is an error.
func (c *requestContext) noContent(err error) error {
	if err := c.w.awaitDurability(err); err != nil {
		return err
	}
	c.w.WriteHeader(http.StatusNoContent)
	return nil
}

// statusOf returns 201 if a request has created its resource, and 200 if the resource existed with the same
// configuration.
func statusOf(created bool) int {
	if created {
		return http.StatusCreated
	}
	return http.StatusOK
}
