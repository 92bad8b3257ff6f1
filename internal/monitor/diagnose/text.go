package diagnose

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// commandLine returns a spillway command. Names and message IDs need no quoting, but a name may begin with a hyphen.
func commandLine(name string, args []string, flags ...string) string {
	words := slices.Concat(args, flags)
	if slices.ContainsFunc(args, func(arg string) bool { return strings.HasPrefix(arg, "-") }) {
		words = slices.Concat(flags, []string{"--"}, args)
	}
	return strings.Join(append([]string{"spillway", name}, words...), " ")
}

// count returns a number with a noun in the singular or plural.
func count[N int | uint32 | uint64](n N, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// FormatDuration rounds d to the largest unit of which it has at least two.
func FormatDuration(d time.Duration) string {
	unit, name := time.Second, "second"
	switch {
	case d >= 48*time.Hour:
		unit, name = 24*time.Hour, "day"
	case d >= 2*time.Hour:
		unit, name = time.Hour, "hour"
	case d >= 2*time.Minute:
		unit, name = time.Minute, "minute"
	}
	return count(uint64(max(1, d.Round(unit)/unit)), name)
}

// rate formats a number of messages per second, with at least two significant digits.
func rate(messages uint64, window time.Duration) string {
	perSecond := float64(messages) / window.Seconds()
	if perSecond >= 10 {
		return fmt.Sprintf("%.0f per second", perSecond)
	}
	return fmt.Sprintf("%.2g per second", perSecond)
}
