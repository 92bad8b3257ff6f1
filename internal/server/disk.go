package server

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/siunit"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/monitor/overview"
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
		folder := disk.FolderBytes()
		p.Cause += fmt.Sprintf(" %s of %s are free, the reserve is %s, and the data folder uses %s.",
			siunit.Bytes(usage.Free), siunit.Bytes(usage.Total), siunit.Bytes(usage.Reserve), siunit.Bytes(folder))
		if usage.Reserve > folder {
			p.Action += " The reserve is larger than the data folder: to lower it, restart the server with --disk-reserve."
		}
	}
	if largest := topics.Largest(scope, largestTopics); len(largest) > 0 {
		p.Cause += fmt.Sprintf(" %s largest topics: %s.", whose, describeSizes(largest))
		p.Command = "spillway status " + largest[0].Name
		if slices.ContainsFunc(largest, func(t overview.TopicSize) bool { return t.Finished }) {
			p.Action = "Finished messages stay until retention drops them; purging their topic or queue frees them now. " + p.Action
		}
	}
	return []wire.Problem{p}
}

func describeSizes(topics []overview.TopicSize) string {
	sizes := make([]string, len(topics))
	for i, t := range topics {
		sizes[i] = fmt.Sprintf("%s (%s)", t.Name, describeSize(t))
	}
	return strings.Join(sizes, ", ")
}

func describeSize(t overview.TopicSize) string {
	size := siunit.Bytes(t.Bytes)
	if t.Partial {
		size = "at least " + size
	}
	switch {
	case t.DelayedBytes == t.Bytes:
		return size + ", all delayed"
	case t.DelayedBytes > 0:
		return fmt.Sprintf("%s, including %s delayed", size, siunit.Bytes(t.DelayedBytes))
	case t.Finished && t.KeepsConsumed > 0:
		return size + ", all finished, kept by retention.consumed for " + diagnose.FormatDuration(t.KeepsConsumed)
	case t.Finished:
		return size + ", all finished, kept because retention.consumed is not set"
	}
	return size
}
