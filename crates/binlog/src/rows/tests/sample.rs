//! Table maps and rows that tests make up.

use bytes::Bytes;
use tailpost_core::row::CellValue;

use crate::rows::plan::TableDecodePlan;
use crate::rows::table_map::{TableMap, TableMapFlavor};

/// A column of a made-up map, with all its metadata.
#[derive(Debug, Clone)]
pub(crate) struct SampleColumn {
    pub(crate) code: u8,
    pub(crate) metadata: Vec<u8>,
    pub(crate) unsigned: bool,
    pub(crate) collation: u16,
    pub(crate) strings: Vec<Vec<u8>>,
}

impl SampleColumn {
    pub(crate) fn new(code: u8, metadata: &[u8]) -> Self {
        Self {
            code,
            metadata: metadata.to_vec(),
            unsigned: false,
            collation: 45,
            strings: Vec::new(),
        }
    }

    pub(crate) fn unsigned(self, unsigned: bool) -> Self {
        Self { unsigned, ..self }
    }

    pub(crate) fn in_collation(self, collation: u16) -> Self {
        Self { collation, ..self }
    }

    pub(crate) fn of_strings(self, strings: &[&str]) -> Self {
        let strings = strings.iter().map(|string| string.as_bytes().to_vec()).collect();
        Self { strings, ..self }
    }

    fn is_choice(&self) -> bool {
        self.code == 254 && matches!(self.metadata[0], 247 | 248)
    }

    fn is_set(&self) -> bool {
        self.code == 254 && self.metadata[0] == 248
    }
}

pub(crate) fn lenenc(number: usize) -> Vec<u8> {
    let bytes = (number as u64).to_le_bytes();
    match number {
        0..=250 => vec![bytes[0]],
        251..=0xFFFF => [&[0xFC], &bytes[..2]].concat(),
        0x1_0000..=0xFF_FFFF => [&[0xFD], &bytes[..3]].concat(),
        _ => [&[0xFE], &bytes[..]].concat(),
    }
}

pub(crate) fn lenenc_bytes(bytes: &[u8]) -> Vec<u8> {
    [&lenenc(bytes.len())[..], bytes].concat()
}

/// A field of a map's metadata.
pub(crate) fn field(code: u8, value: &[u8]) -> Vec<u8> {
    [&[code][..], &lenenc_bytes(value)].concat()
}

/// The map of `s.t` without metadata, as with MariaDB's NO_LOG.
pub(crate) fn bare_map(columns: &[SampleColumn]) -> Vec<u8> {
    let codes: Vec<_> = columns.iter().map(|column| column.code).collect();
    let metadata: Vec<_> = columns.iter().flat_map(|column| column.metadata.clone()).collect();
    let nullable = vec![0xFF; columns.len().div_ceil(8)];
    [
        b"\x01s\0\x01t\0".as_slice(),
        &lenenc_bytes(&codes),
        &lenenc_bytes(&metadata),
        &nullable,
    ]
    .concat()
}

/// A map with all the metadata that MySQL logs with FULL. The columns are named `c0`, `c1` and so on.
pub(crate) fn full_map(columns: &[SampleColumn]) -> Vec<u8> {
    let names: Vec<_> = (0..columns.len())
        .flat_map(|index| lenenc_bytes(format!("c{index}").as_bytes()))
        .collect();
    let mut signs = Vec::new();
    let numeric = columns
        .iter()
        .filter(|column| matches!(column.code, 1..=5 | 8 | 9 | 13 | 246));
    for (index, column) in numeric.enumerate() {
        signs.resize(index / 8 + 1, 0);
        signs[index / 8] |= u8::from(column.unsigned) << (7 - index % 8);
    }
    let collations = |choice: bool| {
        let counted = columns.iter().filter(move |column| {
            if choice {
                column.is_choice()
            } else {
                matches!(column.code, 15 | 140 | 141 | 242 | 252 | 254) && !column.is_choice()
            }
        });
        counted
            .flat_map(|column| lenenc(usize::from(column.collation)))
            .collect::<Vec<_>>()
    };
    let strings = |set: bool| {
        let counted = columns
            .iter()
            .filter(move |column| column.is_choice() && column.is_set() == set);
        let strings = counted.flat_map(|column| {
            let strings = column.strings.iter().flat_map(|string| lenenc_bytes(string));
            lenenc(column.strings.len()).into_iter().chain(strings)
        });
        strings.collect::<Vec<_>>()
    };
    [
        bare_map(columns),
        field(1, &signs),
        field(3, &collations(false)),
        field(4, &names),
        field(5, &strings(true)),
        field(6, &strings(false)),
        field(11, &collations(true)),
    ]
    .concat()
}

pub(crate) fn plan(columns: &[SampleColumn]) -> TableDecodePlan {
    let map = TableMap::parse(&full_map(columns).into(), TableMapFlavor::MySql).unwrap();
    TableDecodePlan::new(&map, None).unwrap()
}

/// The plan of one column of this type.
pub(crate) fn plan_of(column: SampleColumn) -> TableDecodePlan {
    plan(&[column])
}

/// The body of a rows event with one image, in which all columns are present.
pub(crate) fn rows(column_count: usize, rows: &[&[u8]]) -> Bytes {
    let present = vec![0xFF; column_count.div_ceil(8)];
    [lenenc(column_count), present, rows.concat()].concat().into()
}

pub(crate) fn text(text: &str) -> CellValue {
    CellValue::Text(Bytes::copy_from_slice(text.as_bytes()))
}
