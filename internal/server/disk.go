package server

import (
	"fmt"
	"strings"

	"github.com/spillway-mq/spillway/internal/jobs/overview"
	"github.com/spillway-mq/spillway/internal/lib/siunit"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// largestTopics is how many topics a problem of the disk names.
const largestTopics = 5

// diskProblems returns a problem if the disk is short of space. A caller with a limited scope learns only the sizes of its
// own topics.
func diskProblems(disk *diskspace.Volume, topics *overview.Cache, scope record.Scope) []wire.Problem {
	if !disk.Short() {
		return nil
	}
	p := wire.Problem{
		Code: wire.ProblemDiskNearlyFull, Severity: wire.SeverityWarning, Cause: "The server's disk is nearly full.",
		Action: "Purge or delete a topic, shorten its retention, or make room on the disk. Sends are accepted whenever there is room.",
	}
	usage := disk.Usage()
	if usage.Full() {
		p.Code, p.Severity, p.Cause = wire.ProblemDiskFull, wire.SeverityError, "The server's disk is full, so sends are refused."
	}
	whose := "Your"
	if scope == "" {
		whose = "The"
		p.Cause += fmt.Sprintf(" %s of %s are free, the reserve is %s, and the data folder uses %s.",
			siunit.Bytes(usage.Free), siunit.Bytes(usage.Total), siunit.Bytes(usage.Reserve), siunit.Bytes(disk.FolderBytes()))
	}
	if largest := topics.Largest(scope, largestTopics); len(largest) > 0 {
		p.Cause += fmt.Sprintf(" %s largest topics: %s.", whose, describeSizes(largest))
		p.Command = "spillway status " + largest[0].Name
	}
	return []wire.Problem{p}
}

func describeSizes(topics []overview.Topic) string {
	sizes := make([]string, len(topics))
	for i := range topics {
		size := siunit.Bytes(topics[i].Bytes)
		if topics[i].Delayed > 0 {
			size += ", plus delayed messages"
		}
		sizes[i] = fmt.Sprintf("%s (%s)", topics[i].Name, size)
	}
	return strings.Join(sizes, ", ")
}
