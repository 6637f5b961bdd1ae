package placement

import "math/bits"

// bitset is an ordered set of small integers. Summary levels above the bitmap let next find a member
// in a few word reads at any size. The zero value is empty.
//
// levels[0] is the bitmap: member i is bit i&63 of word i>>6. In each level above, bit w is set if word w of the level
// below is not zero. For example, member 130 sets bit 2 of levels[0][2], and bit 2 of levels[1][0].
type bitset struct {
	levels [][]uint64
	n      int
}

func (s *bitset) len() int { return s.n }

func (s *bitset) has(i int) bool {
	return len(s.levels) > 0 && i>>6 < len(s.levels[0]) && s.levels[0][i>>6]&(1<<(i&63)) != 0
}

func (s *bitset) set(i int, member bool) {
	if member {
		s.add(i)
	} else {
		s.remove(i)
	}
}

func (s *bitset) add(i int) {
	if s.has(i) {
		return
	}
	s.n++
	s.grow(i)
	for l := range s.levels {
		s.levels[l][i>>6] |= 1 << (i & 63)
		i >>= 6
	}
}

// grow makes room for i, and adds summary levels until the top one is a single word.
func (s *bitset) grow(i int) {
	if i < 0 {
		panic("a set has no negative members")
	}
	if len(s.levels) == 0 {
		s.levels = [][]uint64{nil}
	}
	for l := 0; ; l++ {
		for len(s.levels[l]) <= i>>6 {
			s.levels[l] = append(s.levels[l], 0)
		}
		if len(s.levels[l]) == 1 && l == len(s.levels)-1 {
			return
		}
		if l == len(s.levels)-1 {
			s.levels = append(s.levels, summary(s.levels[l]))
		}
		i >>= 6
	}
}

func summary(words []uint64) []uint64 {
	out := make([]uint64, (len(words)+63)/64)
	for i, w := range words {
		if w != 0 {
			out[i>>6] |= 1 << (i & 63)
		}
	}
	return out
}

func (s *bitset) remove(i int) {
	if !s.has(i) {
		return
	}
	s.n--
	for l := range s.levels {
		s.levels[l][i>>6] &^= 1 << (i & 63)
		if s.levels[l][i>>6] != 0 {
			return
		}
		i >>= 6
	}
}

// next returns the smallest member that is at least i, or -1.
func (s *bitset) next(i int) int {
	// Climb until a word has a bit at or after i. Then descend from that bit, following the lowest bit of each word.
	for l := 0; l < len(s.levels); l++ {
		if i>>6 >= len(s.levels[l]) {
			return -1
		}
		if w := s.levels[l][i>>6] >> (i & 63); w != 0 {
			i += bits.TrailingZeros64(w)
			for ; l > 0; l-- {
				i = i<<6 + bits.TrailingZeros64(s.levels[l-1][i])
			}
			return i
		}
		i = i>>6 + 1
	}
	return -1
}
