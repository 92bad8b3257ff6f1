package consume

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/longpoll"
	"github.com/spillway-mq/spillway/internal/core/ratelimit"
)

// This file limits the work that functions waste when they all wake for the same tokens. It applies with
// Deps.SeparateTokenWrites. A server does not need it, because only one of its long polls wakes.

const (
	// A long poll that repeatedly gets no token backs off for a random time, whose limit starts at firstTokenPause and then grows by
	// tokenPauseFactor.
	firstTokenPause  = 100 * time.Millisecond
	tokenPauseFactor = 3
	// indexGrace is how long the claim that took a key's last token has to move the key's chain in the index.
	indexGrace = time.Second
	// maxServedByOthers ends a search of the index once it has found this many chains that other claims have served.
	maxServedByOthers = 4
	// inFlightSizeFactor is the size, in multiples of MaxCursorBytes, up to which keepsClaimsInFirstRecord applies.
	inFlightSizeFactor = 12
)

// backOffFromTokens follows a long poll's sleep. The first wait for a token has no backoff, so a consumer that has just
// become free gets the tokens while the others back off.
func (p *longPoll) backOffFromTokens(ctx context.Context, pass *claimPass) {
	if !p.s.SeparateTokenWrites || pass.nextDue == 0 || p.s.Clock.Millis() < pass.nextDue {
		return
	}
	var limit time.Duration
	switch {
	case pass.atRateLimit:
		limit = longpoll.MaxPollInterval
	case pass.sub.RateLimitPerKey.IsSet():
		// Other keys may get messages meanwhile, and the one poll without a backoff cannot serve all keys.
		limit = ratelimit.Slack(pass.sub.RateLimitPerKey, longpoll.PollIntervalPerSegment)
	}
	if pause := min(p.tokenPause, limit); pause > 0 {
		p.Pause(ctx, time.Duration(p.s.random(int(pause.Milliseconds())))*time.Millisecond)
	}
	p.tokenPause = min(max(firstTokenPause, tokenPauseFactor*p.tokenPause), limit)
}

// shufflesChains reports whether many processes may visit the chains at once, because they wake for the same tokens.
func (b *chainBatch) shufflesChains() bool {
	return b.g.s.SeparateTokenWrites && b.turn.allowance.LimitsKeys() && !b.g.fifo()
}

// shuffle reorders one page of due chains, so that concurrent claims start with different keys.
func (b *chainBatch) shuffle(due []*dueLeaf) {
	for i := len(due) - 1; i > 0 && (b.shufflesChains() || b.turn.first.Leaves.Distribution.State != 0 && !b.g.ownsChains()); i-- {
		j := b.g.s.random(i + 1)
		due[i], due[j] = due[j], due[i]
	}
}

// servedByOther reports whether another claim has just used up the tokens of a due chain. That claim moves the chain in the
// index. If it fails to, a claim after indexGrace does.
func (b *chainBatch) servedByOther(d *dueLeaf) bool {
	until := b.turn.keyEmptyUntil(d.chain())
	if until == 0 || !b.shufflesChains() {
		return false
	}
	used := b.g.s.Rates.LastUsed(b.g.sub, d.chain().Number())
	return used >= d.first.At && b.g.now.Sub(used) < indexGrace
}

// keepsClaimsInFirstRecord reports whether a first record is large only because of messages in flight. Their keys are below the
// limit, and a chain for each would take more write units than the larger record does.
func (g *claimGroup) keepsClaimsInFirstRecord(turn *segmentTurn) bool {
	if !g.s.SeparateTokenWrites || !turn.allowance.LimitsKeys() || turn.scanIncomplete {
		return false
	}
	waiting := 0
	for _, r := range turn.first.Retries {
		waiting += r.Len()
	}
	return waiting < cursors.MinFlood && turn.first.EstimatedSize() <= inFlightSizeFactor*g.s.MaxCursorBytes
}
