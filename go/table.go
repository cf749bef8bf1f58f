package chancery

import (
	"hash/maphash"
	"maps"
)

const tableFanout = 64

var tableSeed = maphash.MakeSeed()

// table is a copy-on-write map for one writer. Its entries are spread over 4,096 leaves, and a
// change copies only its own leaf and branch. The zero value is empty.
type table[K comparable, V any] struct {
	branches [tableFanout]*tableBranch[K, V]
	version  uint64 // Only the branches and leaves of this version may change in place.
	isUsed   bool   // False until the first change. Until then, get need not hash its key.
}

type tableBranch[K comparable, V any] struct {
	leaves  [tableFanout]tableLeaf[K, V]
	version uint64
}

type tableLeaf[K comparable, V any] struct {
	entries map[K]V
	version uint64
}

// freeze makes the earlier copies of t immutable, so that any goroutine can read them.
func (t *table[K, V]) freeze() { t.version++ }

func (t *table[K, V]) locate(key K) (branch, leaf uint64) {
	hash := maphash.Comparable(tableSeed, key)
	return hash % tableFanout, hash / tableFanout % tableFanout
}

func (t *table[K, V]) get(key K) (value V, ok bool) {
	if !t.isUsed {
		return value, false
	}
	if branch, leaf := t.locate(key); t.branches[branch] != nil {
		value, ok = t.branches[branch].leaves[leaf].entries[key]
	}
	return value, ok
}

func (t *table[K, V]) set(key K, value V) { t.writable(key)[key] = value }

func (t *table[K, V]) delete(key K) { delete(t.writable(key), key) }

func (t *table[K, V]) deleteFunc(matches func(K, V) bool) {
	for _, branch := range t.branches {
		if branch == nil {
			continue
		}
		for _, leaf := range branch.leaves {
			for key, value := range leaf.entries {
				if matches(key, value) {
					t.delete(key)
				}
			}
		}
	}
}

// writable returns the entries of the key's leaf, which no frozen copy shares.
func (t *table[K, V]) writable(key K) map[K]V {
	i, j := t.locate(key)
	branch := t.branches[i]
	if branch == nil {
		branch = &tableBranch[K, V]{}
	} else if branch.version != t.version {
		branch = new(*branch)
	}
	t.branches[i], branch.version, t.isUsed = branch, t.version, true
	leaf := &branch.leaves[j]
	if leaf.entries == nil || leaf.version != t.version {
		entries := make(map[K]V, len(leaf.entries)+1)
		maps.Copy(entries, leaf.entries)
		*leaf = tableLeaf[K, V]{entries, t.version}
	}
	return leaf.entries
}
