package queue

// The Unix times in seconds of the years 2000 to 2049, which as milliseconds are 11 to 30 January 1970. The range does not
// follow the clock, so that all attempts of a request get the same result.
const (
	recentUnixSecondsStart = 946_684_800
	recentUnixSecondsEnd   = 2_524_608_000
)

// ValidateDeliverAt rejects a due time that is evidently a Unix time in seconds taken for milliseconds. Like any past time, it
// would deliver the message at once.
func ValidateDeliverAt(at Millis) error {
	if at < recentUnixSecondsStart || at >= recentUnixSecondsEnd {
		return nil
	}
	return Invalid("deliver_at", nil, "%s looks like a Unix time in seconds that was taken for milliseconds; multiply it by 1000 to get %s",
		at, at*1000)
}
