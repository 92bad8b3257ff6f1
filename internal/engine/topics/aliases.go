package topics

import (
	"github.com/spillway-mq/spillway/internal/engine/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// These names have moved to package catalog. The aliases exist only until all callers are renamed.

type (
	Map          = catalog.Map
	Rule         = catalog.Rule
	Policy       = catalog.Policy
	Targets      = catalog.Targets
	Caller       = catalog.Caller
	RetainedFunc = catalog.RetainedFunc
	RepairResult = record.RepairResult
)

const (
	CommitTarget        = catalog.CommitTarget
	SustainedThrottling = catalog.SustainedThrottling
	MapLease            = catalog.MapLease
	RaiseMaxDelay       = catalog.RaiseMaxDelay
	FieldMaxBacklog     = catalog.FieldMaxBacklog
)

var (
	ParseRule         = catalog.ParseRule
	SortKey           = catalog.SortKey
	CloudTargets      = catalog.CloudTargets
	LocalTargets      = catalog.LocalTargets
	WithCaller        = catalog.WithCaller
	WithScope         = catalog.WithScope
	CallerOf          = catalog.CallerOf
	ScopeOf           = catalog.ScopeOf
	SuspensionMessage = catalog.SuspensionMessage
	IsSuspended       = catalog.IsSuspended
	ErrBeyondMaxDelay = catalog.ErrBeyondMaxDelay
	IsBeyondMaxDelay  = catalog.IsBeyondMaxDelay

	notFound        = catalog.NotFoundError
	contentionError = catalog.ContentionError
	canceledError   = catalog.CanceledError
	noSubscription  = catalog.NoSubscriptionError
)
