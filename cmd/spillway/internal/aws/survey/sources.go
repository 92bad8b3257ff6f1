package survey

import (
	"context"
	"regexp"
	"slices"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/lambda"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
)

// These patterns match the resources of the construct's AddSQSSource. The 42 digits are the queue's construct address.
var (
	sourceMapping = regexp.MustCompile(`^Source.*Function[0-9a-f]{42}$`)
	sourceAlarm   = regexp.MustCompile(`^Source(Failures|.*Crashes|.*[0-9a-f]{42}Stalled)$`)
)

func (s *surveyor) sources(ctx context.Context) {
	for _, uuid := range s.matching(mappingType, sourceMapping) {
		out, err := s.lambda.GetEventSourceMapping(ctx, &lambda.GetEventSourceMappingInput{UUID: &uuid})
		fact := factOf(out, err, func(out *lambda.GetEventSourceMappingOutput) doctor.Source {
			return doctor.Source{QueueARN: aws.ToString(out.EventSourceArn), State: aws.ToString(out.State)}
		})
		fact.Value.UUID = uuid
		s.facts.Sources = append(s.facts.Sources, fact)
	}
}

// matching returns the sorted physical IDs of the deployment's resources of a type whose names match pattern.
func (s *surveyor) matching(kind string, pattern *regexp.Regexp) (ids []string) {
	if s.deployment == nil {
		return nil
	}
	for _, r := range s.deployment.Resources(kind) {
		if pattern.MatchString(r.Name) {
			ids = append(ids, r.ID)
		}
	}
	slices.Sort(ids)
	return ids
}
