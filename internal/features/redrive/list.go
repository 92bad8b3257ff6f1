package redrive

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file lists the dead letters that a redrive would examine. It never writes.

// MaxReasons limits the groups that one call of Reasons returns.
const MaxReasons = 100

// Listing selects dead letters. A dead letter must match each condition that is set.
type Listing struct {
	// Topic is the dead-letter topic. Subscription has the same meaning as in record.RedriveConfig.
	Topic, Subscription                     string
	Reason, SourceTopic, SourceSubscription string
	// Pattern and Search have the same meaning as in record.RedriveFilter.
	Pattern, Search string
	// ByPattern makes Reasons group by the patterns of the reasons.
	ByPattern bool
	// Budget has the same meaning as in logread.Search, and Cursor as in logread.PeekRequest.
	Budget int
	Cursor string
}

// Filter returns the conditions of the listing on the headers of a dead letter.
func (l *Listing) Filter() queue.HeaderFilter {
	filter := queue.HeaderFilter{}
	for name, value := range map[string]string{
		queue.HeaderDeadReason: l.Reason, queue.HeaderDeadSourceTopic: l.SourceTopic, queue.HeaderDeadSubscription: l.SourceSubscription,
	} {
		if value != "" {
			filter[name] = queue.Conditions{{Equals: &value}}
		}
	}
	return filter
}

// Page is one page of a listing.
type Page struct {
	// Subscription is the subscription whose position was used. It is empty if the topic has none.
	Subscription string
	logread.Peeked
}

// DeadLetters returns a page of dead letters. limit and bodyBytes have the same meaning as in logread.PeekRequest.
//
// Errors: NotFound with CodeTopicNotFound or CodeSubscriptionNotFound; Invalid; store errors.
func (s *Service) DeadLetters(ctx context.Context, l Listing, limit int, bodyBytes *int) (page Page, _ error) {
	req, err := s.openListing(ctx, &l, &page)
	if err == nil {
		page.Peeked, err = s.LogRead.ListUnfinished(ctx, req, limit, bodyBytes)
	}
	return page, err
}

// ReasonGroup counts the dead letters with one reason. First and Last are the earliest and the latest time at which one
// of them entered the topic. Messages that were produced to the topic directly have the empty reason.
type ReasonGroup struct {
	Reason      string
	Messages    uint64
	First, Last queue.Millis
}

// Reasons groups dead letters by reason, the most frequent first. The page has no deliveries. It ends with the budget,
// or before the dead letter that would exceed MaxReasons, so the counts of all pages add up. Errors are as for
// DeadLetters.
func (s *Service) Reasons(ctx context.Context, l Listing) (groups []ReasonGroup, page Page, _ error) {
	req, err := s.openListing(ctx, &l, &page)
	if err != nil {
		return nil, page, err
	}
	groupOf := reasonOf
	if l.ByPattern {
		groupOf = patternOf
	}
	positions := make(map[string]int)
	page.Peeked, err = s.LogRead.VisitUnfinished(ctx, req, func(labels batch.Headers, visible queue.Millis) bool {
		reason := groupOf(labels)
		if _, known := positions[reason]; !known {
			if len(groups) == MaxReasons {
				return false
			}
			positions[reason], groups = len(groups), append(groups, ReasonGroup{Reason: reason, First: visible})
		}
		g := &groups[positions[reason]]
		g.Messages, g.First, g.Last = g.Messages+1, min(g.First, visible), max(g.Last, visible)
		return true
	})
	slices.SortFunc(groups, func(a, b ReasonGroup) int {
		return cmp.Or(cmp.Compare(b.Messages, a.Messages), cmp.Compare(a.Reason, b.Reason))
	})
	return groups, page, err
}

// openListing chooses the subscription as Start does, and names it in page.
func (s *Service) openListing(ctx context.Context, l *Listing, page *Page) (logread.UnfinishedRequest, error) {
	if err := cmp.Or(validateText("pattern", l.Pattern), validateText("search", l.Search)); err != nil {
		return logread.UnfinishedRequest{}, err
	}
	// A cached map could lack the subscription that a redrive has just created, and would then show what it has moved.
	m, err := s.Catalog.Reload(ctx, l.Topic)
	if err != nil {
		return logread.UnfinishedRequest{}, err
	}
	sub, err := chooseSource(m, l.Subscription)
	if sub != nil {
		page.Subscription = sub.Name
	} else {
		sub = &record.Subscription{Name: DefaultSubscription}
	}
	filter := l.Filter()
	matches := func(labels batch.Headers) bool {
		return filter.Match(labels.Get) && hasPattern(labels, l.Pattern)
	}
	return logread.UnfinishedRequest{Topic: m, Subscription: sub, Labels: matches, Text: l.Search, Budget: l.Budget, Cursor: l.Cursor}, err
}
