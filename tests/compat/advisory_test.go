package compat

import (
	"context"
	"fmt"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// futureTag is a tag that no version of Spillway understands.
const futureTag = 65535

// useAdvisoryData makes the node act like a later version, which adds advisory data to every record that it creates.
func (s *scenario) useAdvisoryData() {
	var err error
	s.newAdvisory, err = record.Advisory{}.With(futureTag, "future")
	must(s.t, err)
}

// checkAdvisory runs before each write of the node. It adds n.newAdvisory to new records, and notes each put that would
// change that entry of an existing record. The conformance suite covers the other ops.
func (n *node) checkAdvisory(ctx context.Context, w meta.Write) error {
	for op := range w.Ops() {
		switch op := op.(type) {
		case record.ClaimUpdate:
			if op.Create != nil {
				n.addAdvisory(op.Create)
			}
		case meta.Put:
			if err := n.checkAdvisoryOfPut(ctx, op); err != nil {
				return err
			}
		}
	}
	return nil
}

func (n *node) checkAdvisoryOfPut(ctx context.Context, put meta.Put) error {
	advisory := record.AdvisoryOf(put.Record)
	if advisory == nil {
		return nil
	}
	if put.If == meta.Absent() {
		n.addAdvisory(put.Record)
		return nil
	}
	stored, err := n.records.Get(ctx, put.Target())
	if queue.Is(err, queue.KindNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	if _, holds := put.If.Holds(&stored); holds && advisory.Get(futureTag) != record.AdvisoryOf(stored.Record).Get(futureTag) {
		// An error would go unnoticed where the engine ignores a failed write.
		n.lostAdvisory.Store(new(fmt.Sprintf("%s (%s)", put.Name(), put.Target())))
	}
	return nil
}

// addAdvisory changes the record in place, because the engine may cache the record and write it again.
func (n *node) addAdvisory(r meta.Record) {
	if !n.newAdvisory.IsZero() {
		*record.AdvisoryOf(r) = n.newAdvisory
	}
}
