//! Git's framing of lines (gitprotocol-common(5)).

/// Why the lines do not end with a flush packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfinished {
    /// The input ends inside a packet.
    Incomplete {
        /// How many bytes are needed to go on.
        needed: usize,
    },
    /// A length is invalid.
    Malformed,
}

/// The lines before the first flush packet, each with the offset at which it ends.
pub fn lines(bytes: &[u8]) -> impl Iterator<Item = Result<(&[u8], usize), Unfinished>> {
    let mut next = Some(0);
    std::iter::from_fn(move || {
        let line = line_at(bytes, next.take()?).transpose()?;
        next = line.ok().map(|(_, end)| end);
        Some(line)
    })
}

fn line_at(bytes: &[u8], start: usize) -> Result<Option<(&[u8], usize)>, Unfinished> {
    let get = |from, needed| {
        bytes
            .get(from..needed)
            .ok_or(Unfinished::Incomplete { needed })
    };
    let mut length = [0; 2];
    hex::decode_to_slice(get(start, start + 4)?, &mut length).map_err(|_| Unfinished::Malformed)?;
    match usize::from(u16::from_be_bytes(length)) {
        0 => Ok(None),
        1..=4 => Err(Unfinished::Malformed),
        length => Ok(Some((get(start + 4, start + length)?, start + length))),
    }
}
