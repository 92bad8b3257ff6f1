package selftest

import (
	"fmt"
	"slices"
	"strings"
)

// Status classifies a Result.
type Status string

// The statuses. Only the doctor's findings can be warnings.
const (
	Pass       Status = "pass"
	Fail       Status = "fail"
	Warn       Status = "warn"
	NotChecked Status = "not checked"
)

// Result is the outcome of one check at one endpoint.
type Result struct {
	Endpoint string `json:"endpoint"`
	Check    string `json:"check"`
	Status   Status `json:"status"`
	Message  string `json:"message"`
	Fix      string `json:"fix,omitempty"`
}

// Report is the outcome of a self-test. Encode only its Redacted form.
type Report struct {
	// OK means that the run finished, that no check failed, and that a check which sends messages passed.
	OK          bool      `json:"ok"`
	Interrupted bool      `json:"interrupted,omitempty"`
	Version     string    `json:"version"`
	Region      string    `json:"region,omitempty"`
	Passed      int       `json:"passed"`
	Failed      int       `json:"failed"`
	Warnings    int       `json:"warnings"`
	NotChecked  int       `json:"not_checked"`
	Results     []Result  `json:"results"`
	Latencies   []Latency `json:"latencies,omitempty"`
	// Left lists the temporary topics that could not be removed. The cleanup results name them too.
	Left []string `json:"-"`

	hidden []string
}

// Count sets the totals and OK from the results.
func (r *Report) Count() {
	counts, exercised := map[Status]int{}, false
	for _, result := range r.Results {
		counts[result.Status]++
		if result.Status == Pass && slices.ContainsFunc(checks(), func(c check) bool { return c.name == result.Check }) {
			exercised = true
		}
	}
	r.Passed, r.Failed, r.Warnings, r.NotChecked = counts[Pass], counts[Fail], counts[Warn], counts[NotChecked]
	r.OK = exercised && r.Failed == 0 && !r.Interrupted
}

// Text formats the report for a terminal. It hides nothing.
func (r *Report) Text() string {
	var b strings.Builder
	width := 0
	for _, result := range r.Results {
		width = max(width, len(result.Check))
	}
	for i, result := range r.Results {
		if i == 0 || result.Endpoint != r.Results[i-1].Endpoint {
			fmt.Fprintf(&b, "%s\n", result.Endpoint)
		}
		fmt.Fprintf(&b, "  %-11s  %-*s  %s\n", result.Status, width, result.Check, result.Message)
		if result.Fix != "" {
			fmt.Fprintf(&b, "  %-11s  %-*s  fix: %s\n", "", width, "", result.Fix)
		}
	}
	if len(r.Latencies) > 0 {
		b.WriteString("\nlatencies from this machine\n")
	}
	for _, l := range r.Latencies {
		fmt.Fprintf(&b, "  %-12s  %-7s  median %7.1f ms  max %7.1f ms  samples %2d", l.Endpoint, l.Operation, l.P50*1000, l.Max*1000, l.Count)
		if l.Assumed > 0 {
			fmt.Fprintf(&b, "  cost model %.1f ms, without network and cold starts", l.Assumed*1000)
		}
		b.WriteByte('\n')
	}
	warnings := "warnings"
	if r.Warnings == 1 {
		warnings = "warning"
	}
	fmt.Fprintf(&b, "\n%s: %d passed, %d failed, %d %s, %d not checked\n", r.verdict(), r.Passed, r.Failed, r.Warnings, warnings, r.NotChecked)
	return b.String()
}

func (r *Report) verdict() string {
	switch {
	case r.OK:
		return "OK"
	case r.Interrupted:
		return "INTERRUPTED"
	case r.Failed == 0:
		return "FAILED, because no check could send a message"
	}
	return "FAILED"
}
