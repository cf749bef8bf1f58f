//! The lines that a process sends on a `/lease` connection.

/// One line, without its line break.
pub(in crate::http) enum Message<'a> {
    /// `verify ID JSON`, where JSON is a body for `/verify`.
    Verify(u64, &'a str),
    /// `release ID`: the process no longer accepts that token from memory.
    Release(u64),
}

impl<'a> Message<'a> {
    pub(in crate::http) fn parse(line: &'a [u8]) -> Option<Self> {
        match str::from_utf8(line).ok()?.split_once(' ')? {
            ("verify", rest) => {
                let (id, body) = rest.split_once(' ')?;
                Some(Self::Verify(id.parse().ok()?, body))
            }
            ("release", id) => id.trim_end().parse().ok().map(Self::Release),
            _ => None,
        }
    }
}
