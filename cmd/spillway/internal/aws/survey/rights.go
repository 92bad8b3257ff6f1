package survey

import (
	"context"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/arn"
	"github.com/aws/aws-sdk-go-v2/service/iam"
	iamtypes "github.com/aws/aws-sdk-go-v2/service/iam/types"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

// rights uses IAM's policy simulator to find the permissions that each function's role lacks.
func (s *surveyor) rights(ctx context.Context) {
	s.facts.Refused = map[doctor.Function]doctor.Fact[[]doctor.Permission]{}
	for _, fn := range doctor.All() {
		fact := s.facts.Functions[fn]
		if fact.Failure != nil {
			s.facts.Refused[fn] = doctor.Fact[[]doctor.Permission]{Failure: notLookedUp("see function." + string(fn))}
			continue
		}
		if s.facts.TableName == "" || s.facts.BucketName == "" {
			s.facts.Refused[fn] = doctor.Fact[[]doctor.Permission]{Failure: notLookedUp("name the stores with --table and --bucket")}
			continue
		}
		s.facts.Refused[fn] = s.missingPermissions(ctx, fn, &fact.Value)
	}
}

func (s *surveyor) missingPermissions(ctx context.Context, fn doctor.Function, l *doctor.Lambda) (fact doctor.Fact[[]doctor.Permission]) {
	for _, right := range doctor.ExpectedOf(fn).Rights {
		if right.On == string(doctor.FanOut) && l.FanOut == "" {
			continue
		}
		resource := s.resourceOf(right.On, l)
		refused, err := s.simulate(ctx, l.Role, right.Actions, resource)
		if err != nil {
			return doctor.Fact[[]doctor.Permission]{Failure: lookupErrorOf(err)}
		}
		for _, action := range refused {
			fact.Value = append(fact.Value, doctor.Permission{Action: action, Resource: resource})
		}
	}
	for _, right := range doctor.KeyRightsOf(s.facts, fn) {
		via := contextEntry("kms:ViaService", iamtypes.ContextKeyTypeEnumString, right.Service+"."+s.cfg.Region+".amazonaws.com")
		refused, err := s.simulate(ctx, l.Role, right.Actions, right.Key, via)
		if err != nil {
			return doctor.Fact[[]doctor.Permission]{Failure: lookupErrorOf(err)}
		}
		for _, action := range refused {
			fact.Value = append(fact.Value, doctor.Permission{Action: action, Resource: right.Key})
		}
	}
	return fact
}

// resourceOf returns the ARN of the resource that a Right names, in the function's partition.
func (s *surveyor) resourceOf(on string, l *doctor.Lambda) string {
	a, err := arn.Parse(l.ARN)
	if err != nil {
		a = arn.ARN{Partition: "aws", Region: s.cfg.Region, AccountID: s.facts.Caller.Value.Account}
	}
	bucket := "arn:" + a.Partition + ":s3:::" + s.facts.BucketName
	switch on {
	case "table":
		a.Service, a.Resource = "dynamodb", "table/"+s.facts.TableName
	case "its log":
		a.Service, a.Resource = "logs", "log-group:"+l.LogGroup+":log-stream:doctor"
	case "leader", "consume", "fanout":
		a.Service, a.Resource = "lambda", "function:"+s.facts.Functions[doctor.Function(on)].Value.Name
	case "bucket":
		return bucket
	default:
		return bucket + "/" + strings.TrimSuffix(on, "*") + "doctor"
	}
	return a.String()
}

func contextEntry(key string, kind iamtypes.ContextKeyTypeEnum, value string) iamtypes.ContextEntry {
	return iamtypes.ContextEntry{ContextKeyName: &key, ContextKeyType: kind, ContextKeyValues: []string{value}}
}

// simulate returns the actions that IAM does not allow a principal on a resource, in a request with TLS and the given
// context.
func (s *surveyor) simulate(
	ctx context.Context, principal string, actions []string, resource string, entries ...iamtypes.ContextEntry,
) (refused []string, _ error) {
	allowed := map[string]bool{}
	pages := iam.NewSimulatePrincipalPolicyPaginator(s.iam, &iam.SimulatePrincipalPolicyInput{
		PolicySourceArn: &principal, ActionNames: actions, ResourceArns: []string{resource},
		ContextEntries: append(entries, contextEntry("aws:SecureTransport", iamtypes.ContextKeyTypeEnumBoolean, "true")),
	})
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, err
		}
		for i := range page.EvaluationResults {
			r := &page.EvaluationResults[i]
			allowed[strings.ToLower(aws.ToString(r.EvalActionName))] = r.EvalDecision == iamtypes.PolicyEvaluationDecisionTypeAllowed
		}
	}
	return slices.DeleteFunc(slices.Clone(actions), func(action string) bool { return allowed[strings.ToLower(action)] }), nil
}

// invoke asks IAM whether the caller may call the API at API Gateway.
func (s *surveyor) invoke(ctx context.Context) {
	api, t := s.resource(deployed.APIType, "Api")
	if t != nil {
		s.facts.Invoke.Failure = t
		return
	}
	refused := s.refusedToCaller(ctx, "execute-api", api+"/$default/GET/v1/topics", []string{"execute-api:Invoke"})
	s.facts.Invoke = doctor.Fact[bool]{Value: len(refused.Value) == 0, Failure: refused.Failure}
}

// refusedToCaller returns the actions that IAM does not allow the caller on a resource in the caller's account.
func (s *surveyor) refusedToCaller(
	ctx context.Context, service, resource string, actions []string, entries ...iamtypes.ContextEntry,
) (fact doctor.Fact[[]string]) {
	caller, err := arn.Parse(s.facts.Caller.Value.ARN)
	if err != nil {
		fact.Failure = &doctor.LookupError{Text: "your ARN cannot be read"}
		return fact
	}
	if caller.Resource == "root" {
		return fact // IAM does not restrict the root user
	}
	principal := caller.String()
	if rest, ok := strings.CutPrefix(caller.Resource, "assumed-role/"); ok {
		// The caller is a session, whose policies belong to its role. The session's ARN lacks the role's path, so look
		// up the role's ARN.
		name, _, _ := strings.Cut(rest, "/")
		role, err := s.iam.GetRole(ctx, &iam.GetRoleInput{RoleName: &name})
		if err != nil {
			fact.Failure = lookupErrorOf(err)
			return fact
		}
		principal = aws.ToString(role.Role.Arn)
	}
	target := arn.ARN{Partition: caller.Partition, Service: service, Region: s.cfg.Region, AccountID: caller.AccountID, Resource: resource}
	if fact.Value, err = s.simulate(ctx, principal, actions, target.String(), entries...); err != nil {
		fact.Failure = lookupErrorOf(err)
	}
	return fact
}
