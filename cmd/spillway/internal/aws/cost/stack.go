package cost

import (
	"time"

	"github.com/spillway-mq/spillway/internal/aws/preset"
)

// Stack holds the settings of a deployment that change its price but not the store requests of a call. The zero value has
// all monitoring and long polls. StackOf returns the stack of a preset.
type Stack struct {
	// FunctionURLs means that clients call function URLs, which are free, instead of API Gateway.
	FunctionURLs    bool `json:"function_urls"`
	NoAccessLog     bool `json:"no_access_log"`
	NoDashboard     bool `json:"no_dashboard"`
	EssentialAlarms bool `json:"essential_alarms"`
	BulkMetrics     bool `json:"bulk_metrics"`
	// MemoryMiB is the memory of the functions that serve requests. 0 means the standard preset's.
	MemoryMiB int `json:"function_memory_mib,omitempty"`
	// FanOutMemoryMiB is the memory of the fanout function. 0 means its default.
	FanOutMemoryMiB int `json:"fan_out_memory_mib,omitempty"`
	// PollPause is the pause between short polls that the stack announces to consumers, or 0.
	PollPause time.Duration `json:"-"`
	// PollPauseAfter is how long consumers keep using long polls after a message, before that pause applies.
	PollPauseAfter time.Duration `json:"-"`
	// ReadCapacity and WriteCapacity are the table's provisioned units. Both are 0 for an on-demand table.
	ReadCapacity  int `json:"read_capacity,omitempty"`
	WriteCapacity int `json:"write_capacity,omitempty"`
}

// StackOf returns the stack with these settings and an on-demand table. The restore window is Workload.RecoveryDays.
func StackOf(s preset.Settings) Stack {
	return Stack{
		FunctionURLs: s.FunctionURLs, NoAccessLog: !s.AccessLog, NoDashboard: !s.Dashboard, MemoryMiB: s.FunctionMemoryMiB,
		EssentialAlarms: s.Alarms == preset.AlarmsEssential, BulkMetrics: s.Metrics == preset.MetricsBulk,
		PollPause: s.PollPause, PollPauseAfter: s.PollPauseAfter,
	}
}

// assumptions returns Assumed with the stack's memory. The size of an access log line is 0 if none is written, as is the
// case for every call to a function URL.
func (s Stack) assumptions() Assumptions {
	a := Assumed()
	a.APIGB = float64(s.memoryMiB()) / 1024
	if s.NoAccessLog || s.FunctionURLs {
		a.AccessLogBytes = 0
	}
	return a
}

// gatewayPrice returns the price of one API unit.
func (s Stack) gatewayPrice() float64 {
	if s.FunctionURLs {
		return 0
	}
	return apiRequest
}
