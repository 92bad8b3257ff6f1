package logread

import (
	"bytes"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file lists and searches messages from the newest to the oldest, and searches their bodies for text.

const (
	// maxTextSearchBytes limits the bodies that one request compares, and textChunkBytes those that it holds at once.
	maxTextSearchBytes = 64 << 20
	textChunkBytes     = 4 << 20
)

// candidate is a message that meets all conditions of a search other than its text.
type candidate struct {
	logview.Run
	step *walkStep
}

func (c candidate) id() queue.MessageID { return queue.MessageID{Segment: c.Segment, Offset: c.Lo} }

// cursor returns the cursor of a page that starts with the message.
func (c candidate) cursor() string {
	p := c.step.position
	p.ends = slices.Clone(p.ends)
	for i := range p.ends {
		if p.ends[i].Segment == c.Segment {
			p.ends[i].Offset = c.Hi
		}
	}
	return p.String()
}

// newestPage collects the matches of a backward search.
type newestPage struct {
	q *searcher
	// The scanner and its selection serve only to count the page's messages and bytes.
	scanner   *cursors.Scanner
	selection *cursors.Selection
	matches   []candidate
	// comparedBytes counts the bodies that were searched for text.
	comparedBytes int64
}

// searchNewest returns the newest matches, with one message in each delivery.
func (q *searcher) searchNewest(ctx context.Context, m *catalog.Map, req *PeekRequest) (Peeked, error) {
	limit, err := logview.PageLimit(req.Limit)
	if err != nil {
		return Peeked{}, err
	}
	walk, err := q.newBackwardWalk(ctx, m, req)
	if err != nil {
		return Peeked{}, err
	}
	p := &newestPage{q: q, scanner: q.s.newReadScanner(nil, limit, req.BodyBytes), selection: &cursors.Selection{Limit: limit}}
	// The waves grow, so that a page which fills at once reads little that it does not return.
	for size := limit; !p.scanner.Filled; size = min(2*size, wire.DefaultSearchBudget) {
		wave, err := walk.nextWave(ctx, size)
		if err != nil {
			return Peeked{}, err
		}
		if len(wave) == 0 {
			break
		}
		candidates, err := q.candidatesOf(ctx, wave)
		if err != nil {
			return Peeked{}, err
		}
		rest, err := p.add(ctx, candidates)
		if err != nil {
			return Peeked{}, err
		}
		if len(rest) > 0 {
			next := rest[0]
			return p.result(ctx, m, req, next.cursor(), next.step.examined+uint64(next.step.Hi-next.Hi))
		}
	}
	return p.result(ctx, m, req, walk.cursor(), q.examined)
}

// candidatesOf reads the indexes of a wave in parallel, and returns its candidates, the newest first.
func (q *searcher) candidatesOf(ctx context.Context, wave []*walkStep) (candidates []candidate, _ error) {
	var small []*record.Ref
	for _, step := range wave {
		if ref := step.loc.Ref; q.needsIndex(step.view, ref) && !q.s.Log.NeedsRangeReads(ref) {
			small = append(small, ref)
		}
	}
	q.s.Log.Prefetch(ctx, small)
	indexes, err := parallel.Map(wave, func(step *walkStep) (*batch.Index, error) { return q.indexOf(ctx, step) })
	for i, step := range wave {
		first := len(candidates)
		q.visit = func(match logview.Run) bool {
			candidates = append(candidates, candidate{match, step})
			return true
		}
		q.searchRef(step.view, step.loc, indexes[i], step.OffsetRange)
		slices.Reverse(candidates[first:])
	}
	return candidates, err
}

// indexOf returns the index of a step's batch, or nil if it is not needed or permanently unreadable. If a compactor has
// moved the batch, it updates the step's location.
func (q *searcher) indexOf(ctx context.Context, step *walkStep) (*batch.Index, error) {
	if !q.needsIndex(step.view, step.loc.Ref) {
		return nil, nil
	}
	index, _, err := q.s.Log.IndexAlone(ctx, step.loc.Ref)
	if queue.Is(err, queue.KindNotFound) {
		loc, moved, relocateErr := q.s.Log.Relocate(ctx, step.loc)
		if relocateErr != nil {
			return nil, relocateErr
		}
		if moved {
			step.loc = loc
			index, _, err = q.s.Log.IndexAlone(ctx, loc.Ref)
		}
	}
	if logview.IsUnreadable(err) {
		q.logUnreadable(ctx, step.view.ID, step.loc, err)
		return nil, nil
	}
	return index, err
}

// add adds the candidates that have the search's text. If the page reaches a limit, it returns those that are left.
func (p *newestPage) add(ctx context.Context, candidates []candidate) (rest []candidate, _ error) {
	for len(candidates) > 0 && p.comparedBytes < maxTextSearchBytes {
		found, err := p.compareText(ctx, candidates)
		if err != nil {
			return nil, err
		}
		for i, c := range candidates[:len(found)] {
			if p.scanner.Filled {
				return candidates[i:], nil
			}
			if !found[i] {
				continue
			}
			c.Bytes = p.scanner.Charge(c.Bytes, 1, true)
			if p.scanner.Fitting(p.selection, c.Bytes) == 0 {
				return candidates[i:], nil
			}
			p.scanner.Add(p.selection, c.Run)
			p.matches = append(p.matches, c)
		}
		candidates = candidates[len(found):]
	}
	return candidates, nil
}

// compareText reports for one or more of the first candidates whether their bodies contain the search's text.
func (p *newestPage) compareText(ctx context.Context, candidates []candidate) (found []bool, _ error) {
	if p.q.Text == "" {
		return slices.Repeat([]bool{true}, len(candidates)), nil
	}
	n := 0
	for end := p.comparedBytes + textChunkBytes; n < len(candidates) && p.comparedBytes < end; n++ {
		p.comparedBytes += min(candidates[n].Bytes, wire.MaxBodyBytes)
	}
	// These bodies are dropped at once, whereas reserved memory would be held until the response has been sent.
	bodies, err := p.q.s.fetchCandidates(logview.WithReserve(ctx, nil), candidates[:n], bodyForm{prefix: new(wire.MaxBodyBytes)})
	text := bytes.ToLower([]byte(p.q.Text))
	for _, c := range candidates[:n] {
		d, readable := bodies[c.id()]
		found = append(found, readable && (bytes.Contains(bytes.ToLower(d.Prefixes[0].Data), text) || hasSQSMessageID(&d, text)))
	}
	return found, err
}

// result reads the bodies of the matches.
func (p *newestPage) result(ctx context.Context, m *catalog.Map, req *PeekRequest, next string, examined uint64) (Peeked, error) {
	bodies, err := p.q.s.fetchCandidates(ctx, p.matches, peekedForm(req.BodyBytes).in(m))
	page := Peeked{Next: next, Examined: examined, backward: p.matches}
	for _, c := range p.matches {
		if d, readable := bodies[c.id()]; readable {
			page.Deliveries = append(page.Deliveries, d)
		}
	}
	return page, err
}

// fetchCandidates returns a delivery for each readable message. Neighbors in a batch share a read.
func (s *Service) fetchCandidates(
	ctx context.Context, candidates []candidate, form bodyForm,
) (map[queue.MessageID]logview.Delivery, error) {
	var runs []logview.Run
	var previous candidate
	for i, c := range candidates {
		adjacent := i > 0 && previous.step == c.step && previous.Lo == c.Hi
		previous = c
		if adjacent {
			last := &runs[len(runs)-1]
			last.Lo = c.Lo
			last.Bytes += c.Bytes
		} else {
			runs = append(runs, c.Run)
		}
	}
	fetches, err := s.fetchRuns(ctx, runs, form)
	out := make(map[queue.MessageID]logview.Delivery)
	for _, f := range fetches {
		for _, d := range f.Deliveries {
			for i := range d.Count {
				part := d.AppendPart(nil, i, i+1)[0]
				if d.Prefixes != nil {
					part.Prefixes = d.Prefixes[i : i+1]
				}
				out[queue.MessageID{Segment: part.Segment, Offset: part.Offset}] = part
			}
		}
	}
	return out, err
}
