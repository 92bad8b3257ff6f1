package api

import (
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"

	"github.com/spillway-mq/spillway/docs"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// selfContainedRoutes change only the topic in their path, and create nothing that reads or writes messages later. T, S
// and G abbreviate the paths of a topic, a subscription and a reader group.
const selfContainedRoutes = `
	PUT:T PATCH:T DELETE:T POST:T/truncate PUT:T/fence POST:T/pause POST:T/resume POST:T/purge DELETE:/v1/links/{link}
	POST:T/segments/{segment}/split POST:T/segments/merge
	POST:T/messages POST:T/raw POST:T/uploads POST:T/references PATCH:T/delayed/{id} DELETE:T/delayed/{id} PUT:T/named DELETE:T/named
	DELETE:T/schedules/{schedule} DELETE:T/redrive/{id} POST:S/dismiss POST:T/dry-run POST:S/dry-run POST:T/dead-letters/dry-run
	DELETE:S POST:S/claims POST:S/seek POST:S/pause POST:S/resume POST:S/purge DELETE:S/trigger
	DELETE:S/polls/{poll} POST:T/follow POST:T/poll DELETE:G POST:G/join POST:G/heartbeat POST:G/checkpoint POST:G/leave
	POST:T/job-queue/open POST:T/jobs/{id}/cancel POST:T/jobs/{id}/retry
	PUT:G/dismissal PATCH:G`

// unlimitedRoutes need a token without prefixes.
const unlimitedRoutes = `POST:/fsck POST:/backup`

// shownFields are the response fields that can hold a topic's name. accessFixture.entangle sets things up so that each could
// reveal a hidden name.
const shownFields = `
	TopicStatus.name TopicStatus.links TopicStatus.forks TopicEntry.name Fork.parent LinkMark.name LinkMark.target Link.name Link.target
	Redrive.to SegmentChange.topic Event.topic SubscriptionSettings.dead_letter_topic SubscriptionEntry.topic SubscriptionStatus.topic
	Forward.topic Trigger.topic ReaderGroup.topic Schedule.topic DeadLetterSource.topic OverviewRow.topic OverviewRow.dead_letter_topic
	Dependent.topic DeadLetterLocation.topic SubscriptionSettings.result_topic SubscriptionSettings.completion_topic Completion.topic
	JobQueue.name JobQueue.result_topic JobQueue.dead_letter_topic JobQueue.completion_topic
	JobQueueStatus.name JobQueueStatus.result_topic JobQueueStatus.dead_letter_topic JobQueueStatus.completion_topic`

// clusterFields hold a topic's name only with several servers. TestServersAndOwnersRespectPrefixes in package rest checks them.
const clusterFields = `
	OwnedSegment.topic`

// jobQueueFields name another part of a job queue. TestJobQueueShowsNoPartOutsideTheTokensNames in package rest checks them.
const jobQueueFields = `
	BackfillRetry.name JobFailures.topic JobFailures.source_topic JobQueuePart.name`

// otherNames are fields that TestEveryReferenceHasARow would mistake for topic names.
const otherNames = `
	SubscriptionEntry.name SubscriptionStatus.name ReaderGroup.name ReaderGroupEntry.name`

// expandRoutes splits a list, and expands the abbreviated paths in it.
func expandRoutes(list string) (routes []string) {
	expand := strings.NewReplacer(":T", " "+topicPath, ":S", " "+subscriptionPath, ":G", " "+topicPath+"/readers/{group}", ":", " ")
	for word := range strings.FieldsSeq(list) {
		routes = append(routes, expand.Replace(word))
	}
	return routes
}

// A new route or field fails this test until someone has decided whether it can lead outside a token's prefixes.
func TestEveryReferenceHasARow(t *testing.T) {
	known := expandRoutes(selfContainedRoutes + " " + unlimitedRoutes + shownFields + clusterFields + jobQueueFields + otherNames)
	var found []string
	for _, ref := range references() {
		known = slices.Concat(known, ref.routes, ref.fields)
	}
	for _, route := range httpapi.Routes() {
		if route.Method != http.MethodGet {
			found = append(found, route.Method+" "+route.Pattern)
		}
	}
	doc, err := openapi3.NewLoader().LoadFromData(docs.OpenAPI)
	if err != nil {
		t.Fatal(err)
	}
	for name, schema := range doc.Components.Schemas {
		found = append(found, topicFields(name, schema.Value)...)
	}
	for _, item := range found {
		if !slices.Contains(known, item) {
			t.Errorf("%s is new: give it a row in references, or add it to a list in this file (a response field also to accessFixture.entangle)", item)
		}
	}
	for _, item := range known {
		if !slices.Contains(found, item) {
			t.Errorf("%s is listed, but the API does not have it", item)
		}
	}
}

var (
	topicWord = regexp.MustCompile(`(^|_)(topic|target|source|parent|destination|link|fork)s?$|^(to|from)$`)
	otherWord = regexp.MustCompile(`^(subscription|member|schedule|group)s?$`)
)

// topicFields lists the properties of a schema that have the type Name, or are strings whose name suggests a topic.
func topicFields(path string, schema *openapi3.Schema) (fields []string) {
	for name, property := range schema.Properties {
		if property.Ref == "" && property.Value.Items != nil {
			property = property.Value.Items
		}
		isName, isString := strings.HasSuffix(property.Ref, "/Name"), property.Ref == "" && property.Value.Type.Includes("string")
		if isName && !otherWord.MatchString(name) || isString && topicWord.MatchString(name) {
			fields = append(fields, path+"."+name)
		} else if property.Ref == "" {
			fields = append(fields, topicFields(path+"."+name, property.Value)...)
		}
	}
	return fields
}
