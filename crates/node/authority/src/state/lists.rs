//! Sorted lists without duplicates, the canonical form of lists in records.

/// The items, sorted and without duplicates.
pub(crate) fn sorted<T: Ord + Clone>(list: &[T]) -> Box<[T]> {
    if is_ordered(list) {
        return list.into();
    }
    let mut list = list.to_vec();
    list.sort_unstable();
    list.dedup();
    list.into_boxed_slice()
}

/// Whether the items are sorted and without duplicates.
pub(crate) fn is_ordered<T: Ord>(list: &[T]) -> bool {
    list.windows(2).all(|pair| match pair {
        [first, second] => first < second,
        _ => true,
    })
}
