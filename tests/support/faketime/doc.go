// Package faketime runs tests in a testing/synctest bubble without crashing the race detector.
//
// Go runs all timers of a bubble in one context of the race detector, which is not safe for concurrent use. If two
// threads fire timers at once, the process dies with SIGSEGV or "ThreadSanitizer: CHECK failed" (see also
// https://go.dev/issue/78156). With the race detector, the process therefore uses one processor while a bubble runs. The
// detector still finds data races, because it looks for missing synchronization rather than for simultaneous accesses.
// Without the race detector, and outside bubbles, tests use all processors.
package faketime
