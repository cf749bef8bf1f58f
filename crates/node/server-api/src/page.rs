//! Pagination. A page is limited by its number of entries and by its size in bytes.
//!
//! While the state is locked, a page only collects references to records. The response messages are
//! built after the lock is released.

use prost::Message;

/// About the most bytes of entries in a page: a response stays far below the message limit, however
/// large its entries are.
pub(crate) const PAGE_BYTES: usize = 1 << 20;
/// The maximum number of records that a page examines, whether or not they match: a filter with few
/// matches must not lock the state for long.
const MAX_EXAMINED: usize = 10_000;

/// The records of a page.
pub(crate) struct Found<R> {
    records: Vec<R>,
    /// The name of the last record that was examined when more follow, empty otherwise.
    next: String,
}

/// Collects up to `size` matching records and the next page's cursor, examining at most
/// `MAX_EXAMINED` records.
pub(crate) fn find<R>(
    records: impl Iterator<Item = R>,
    size: usize,
    matching: impl Fn(&R) -> bool,
    name: impl Fn(&R) -> String,
) -> Found<R> {
    let mut found = Vec::new();
    let mut skipped = None;
    for (examined, record) in records.enumerate() {
        if found.len() == size || examined == MAX_EXAMINED {
            let last = skipped.as_ref().or(found.last());
            let next = last.map(name).unwrap_or_default();
            return Found {
                records: found,
                next,
            };
        }
        if matching(&record) {
            skipped = None;
            found.push(record);
        } else {
            skipped = Some(record);
        }
    }
    Found {
        records: found,
        next: String::new(),
    }
}

impl<R> Found<R> {
    /// Maps each record of the page with `more`, keeping the next page's cursor.
    pub(crate) fn map<S>(self, more: impl Fn(R) -> S) -> Found<S> {
        Found {
            records: self.records.into_iter().map(more).collect(),
            next: self.next,
        }
    }

    /// The entries, up to about `bytes` bytes of them but at least one if there is any; and the
    /// name after which the next page begins, empty when there is none.
    pub(crate) fn page<T: Message>(
        self,
        bytes: usize,
        name: impl Fn(&R) -> String,
        entry: impl Fn(&R) -> T,
    ) -> (Vec<T>, String) {
        let mut page = Vec::new();
        let mut total = 0;
        let mut records = self.records.iter().peekable();
        while let Some(record) = records.next() {
            let entry = entry(record);
            total += entry.encoded_len();
            page.push(entry);
            if total >= bytes && records.peek().is_some() {
                return (page, name(record));
            }
        }
        (page, self.next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chancery_wire::v1;

    fn owner(name: &&str) -> v1::Owner {
        v1::Owner {
            name: (*name).to_owned(),
            suspended: true,
            ..v1::Owner::default()
        }
    }

    fn page(size: usize, bytes: usize, matching: &[&str]) -> (usize, String) {
        let name = |name: &&str| (*name).to_owned();
        let all = ["a", "b", "c"].into_iter();
        let found = find(all, size, |name| matching.contains(name), name);
        let (page, next) = found.page(bytes, name, owner);
        (page.len(), next)
    }

    #[test]
    fn a_page_ends_at_its_size_or_at_its_bytes_and_says_that_more_follow() {
        let all = ["a", "b", "c"];
        assert_eq!(page(2, 1000, &all), (2, "b".to_owned()));
        assert_eq!(page(3, 1000, &all), (3, String::new()), "nothing follows");
        // At least one, or the listing would never advance.
        assert_eq!(page(3, 1, &all), (1, "a".to_owned()));
        assert_eq!(page(3, 6, &all), (2, "b".to_owned()));
        assert_eq!(page(2, 1, &all), (1, "a".to_owned()));
    }

    #[test]
    fn the_next_page_starts_after_the_last_examined_record() {
        assert_eq!(page(1, 1000, &["a"]), (1, "a".to_owned()));
        assert_eq!(page(1, 1000, &["b"]), (1, "b".to_owned()));
        assert_eq!(page(1, 1000, &["c"]), (1, String::new()));
        assert_eq!(page(2, 1000, &["a"]), (1, String::new()));
    }

    #[test]
    fn a_page_without_matches_stops_at_the_scan_limit() {
        let numbers = 0..=MAX_EXAMINED;
        let found = find(numbers, 1, |_| false, ToString::to_string);
        assert!(found.records.is_empty());
        assert_eq!(found.next, (MAX_EXAMINED - 1).to_string());
    }
}
