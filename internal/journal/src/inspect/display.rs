//! The text of an [`Inspection`], one line for each frame.

use std::fmt;

use super::{Ending, FrameValidity, InspectedFrame, InspectedSegment, Inspection};
use crate::format::frame::FrameKind;

impl fmt::Display for Inspection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for segment in &self.segments {
            writeln!(f, "{segment}")?;
        }
        for problem in &self.problems {
            writeln!(f, "problem: {problem}")?;
        }
        write!(f, "{}", self.ending)
    }
}

impl fmt::Display for InspectedSegment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let header = self.header_fault.as_deref().unwrap_or("header valid");
        writeln!(
            f,
            "{}: segment {}, {} bytes, {header}",
            self.file, self.number, self.length
        )?;
        for frame in &self.frames {
            writeln!(f, "  {frame}")?;
        }
        match self.tail {
            Some(tail) => write!(f, "  records end at {tail}")?,
            None => write!(f, "  holds no records")?,
        }
        match &self.leftover {
            Some(range) => write!(f, ", other bytes from {} to {}", range.start, range.end),
            None => write!(f, ", then zeros"),
        }
    }
}

impl fmt::Display for InspectedFrame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self
            .kind
            .map_or("?".to_string(), |kind| format!("{kind:?}").to_lowercase());
        let crc = match self.standing {
            FrameValidity::Valid => "crc ok",
            FrameValidity::Stray => "crc ok, after the tail",
            FrameValidity::Invalid => "NOT VALID",
        };
        let (sequence, durable) = (self.sequence.get(), self.durable_before.get());
        write!(
            f,
            "{:>8}  {kind:<10} {sequence:>6}  durable {durable:>6}",
            self.offset
        )?;
        write!(f, "  {:>6} bytes  {crc}", self.length)?;
        match (self.kind, self.position) {
            (Some(FrameKind::Truncation), Some(after)) => write!(f, "  after {after}")?,
            (Some(FrameKind::Release), Some(before)) => write!(f, "  before {before}")?,
            (_, _) => {}
        }
        if !self.preview.is_empty() {
            let hex: Vec<String> = self.preview.iter().map(|byte| format!("{byte:02x}")).collect();
            write!(f, "  {}  |{}|", hex.join(" "), printable(&self.preview))?;
        }
        Ok(())
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Ending::Empty => write!(f, "There is no journal here."),
            Ending::Sealed { last, file, offset } => {
                write!(
                    f,
                    "The journal ends after record {last} in {file} at {offset}: sealed."
                )
            }
            Ending::Open { last, file, offset } => {
                write!(
                    f,
                    "The journal ends after record {last} in {file} at {offset}: only zeros follow."
                )
            }
            Ending::Torn { last, file, offset } => write!(
                f,
                "The journal ends after record {last} in {file} at {offset}: the tail is torn and was never \
                 acknowledged; recovery discards it."
            ),
            Ending::Damaged {
                last,
                file,
                offset,
                proven,
                proof_file,
                proof_offset,
            } => write!(
                f,
                "DAMAGED: {file} holds no valid record at {offset}, after record {last}, but {proof_file} shows \
                 at {proof_offset} that record {proven} was durable; the journal does not open."
            ),
            Ending::Headless => {
                write!(
                    f,
                    "DAMAGED: the first frame of the oldest segment is not valid; the journal does not open."
                )
            }
        }
    }
}

fn printable(bytes: &[u8]) -> String {
    let visible = |byte: &u8| {
        if byte.is_ascii_graphic() || *byte == b' ' {
            char::from(*byte)
        } else {
            '.'
        }
    };
    bytes.iter().map(visible).collect()
}
