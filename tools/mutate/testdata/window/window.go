package window

const size = 8

type offset uint64

func Contains(n int) bool { return n >= 0 && n < size }

func Last(end offset) offset { return end - 1 }

func Clamp(n int) int { return min(n, size) }

func Mask(bits int) offset { return (1<<bits - 1) & (size - 1) }

func Count(flags ...bool) (n int) {
	for _, set := range flags {
		if set {
			n++
		}
	}
	return n
}
