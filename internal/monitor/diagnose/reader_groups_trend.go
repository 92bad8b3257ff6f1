package diagnose

import (
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// samplesPerWindow is how many samples of a changing reader group are stored during one trend window.
const samplesPerWindow = 3

// readerGroupSample is the state of a reader group at one time.
type readerGroupSample struct {
	At queue.Millis `json:"at"`
	// Unread includes the dropped and expired messages, so that a loss does not look like progress.
	Unread uint64 `json:"unread"`
	// Appended and Epoch are as in readers.Lag.
	Appended uint64      `json:"appended"`
	Epoch    queue.Epoch `json:"epoch"`
}

func (f *ReaderGroupFacts) sample(at queue.Millis) readerGroupSample {
	return readerGroupSample{At: at, Unread: f.Messages + f.Dropped + f.Expired.Messages + f.ExpiredInDoubt.Messages, Appended: f.Appended, Epoch: f.Epoch}
}

// usableSamples omits the samples of an earlier backlog, and those of a wrong clock. The newest sample of a slow group can be older
// than every unread message, by up to the time between two checks.
func (f *ReaderGroupFacts) usableSamples(samples []readerGroupSample) []readerGroupSample {
	if len(samples) == 0 || samples[0].At < f.Oldest.Add(-record.EpisodeGap) || samples[0].At > f.Now.Add(historyInterval) {
		return nil
	}
	return samples
}

// flowSince compares the group with the newest sample that is at least a trend window old, or else with the oldest one.
func (f *ReaderGroupFacts) flowSince(samples []readerGroupSample) (flow Flow) {
	current, span := f.sample(f.Now), f.asSubscription().trendWindow()
	for _, s := range samples {
		window := f.Now.Sub(s.At)
		if flow.Window >= span || window < minRateWindow {
			continue
		}
		arrived := current.Unread - min(current.Unread, s.Unread) // all that is known after a split or a merge
		if s.Epoch == current.Epoch && s.Appended <= current.Appended {
			arrived = current.Appended - s.Appended
		}
		total := s.Unread + arrived
		flow = Flow{Window: window, Arrived: arrived, Finished: total - min(total, current.Unread)}
	}
	return flow
}

// isSampleDue reports whether the group is nearly late and needs another sample. A group that does not change needs only one.
func (f *ReaderGroupFacts) isSampleDue(samples []readerGroupSample) bool {
	d := f.asSubscription()
	if limit := d.maxLatency(); f.longestWait() < max(limit/3, limit-d.trendWindow()) {
		return false
	}
	if len(samples) == 0 {
		return true
	}
	newest := samples[0]
	return newest != f.sample(newest.At) && f.Now.Sub(newest.At) >= max(historyInterval, d.trendWindow()/samplesPerWindow)
}

// withSample adds the current sample to the earlier ones, newest first, and keeps those that span the trend window.
func (f *ReaderGroupFacts) withSample(earlier []readerGroupSample) []readerGroupSample {
	window := f.asSubscription().trendWindow()
	if i := slices.IndexFunc(earlier, func(s readerGroupSample) bool { return f.Now.Sub(s.At) >= window }); i >= 0 {
		earlier = earlier[:i+1]
	}
	return append([]readerGroupSample{f.sample(f.Now)}, earlier...)
}
