//! Every character set of MySQL 8.0 to 9.7 and MariaDB 10.6 to 11.8, as `information_schema` lists them.
//!
//! The id of a MariaDB NO PAD collation is that of its padded counterpart plus 1024. From id 2048 on, MariaDB's UCA
//! 14.0.0 collations have a block of 256 ids for each Unicode character set. MySQL's newer utf8mb4 collations use ids
//! 255 to 323. These blocks are matched in full, including ids that are not assigned yet.

use encoding_rs::Encoding;

use super::multi_byte::{self, EncodingWithOverrides};
use super::single_byte::{self, HighByteCodePoints};

pub(super) struct CharsetDefinition {
    pub(super) name: &'static str,
    pub(super) has_collation: fn(u16) -> bool,
    pub(super) decoding: CharsetDecoding,
}

/// How a character set's text is converted to UTF-8.
pub(super) enum CharsetDecoding {
    Utf8,
    Binary,
    /// A single-byte character set, decoded with a lookup table.
    Table(&'static HighByteCodePoints),
    Swe7,
    /// A character set that equals an encoding of the WHATWG Encoding Standard.
    Standard(&'static Encoding),
    /// A character set that equals an encoding of the WHATWG Encoding Standard, except for some characters.
    Adapted(&'static EncodingWithOverrides),
    Ucs2,
    Utf16,
    Utf16Le,
    Utf32,
}

/// All supported character sets. The most common ones come first, because lookups search linearly.
pub(super) static KNOWN: [CharsetDefinition; 41] = [
    CharsetDefinition {
        name: "utf8mb4",
        has_collation: |id| matches!(id, 45..=46 | 224..=247 | 255..=323 | 608..=611 | 1069..=1070 | 1248 | 1270 | 2304..=2559),
        decoding: CharsetDecoding::Utf8,
    },
    CharsetDefinition {
        name: "utf8mb3",
        has_collation: |id| matches!(id, 33 | 76 | 83 | 192..=215 | 223 | 576..=579 | 1057 | 1107 | 1216 | 1238 | 2048..=2303),
        decoding: CharsetDecoding::Utf8,
    },
    CharsetDefinition {
        name: "binary",
        has_collation: |id| matches!(id, 63),
        decoding: CharsetDecoding::Binary,
    },
    CharsetDefinition {
        name: "latin1",
        has_collation: |id| matches!(id, 5 | 8 | 15 | 31 | 47..=49 | 94 | 1032 | 1071),
        decoding: CharsetDecoding::Standard(encoding_rs::WINDOWS_1252),
    },
    CharsetDefinition {
        name: "ascii",
        has_collation: |id| matches!(id, 11 | 65 | 1035 | 1089),
        decoding: CharsetDecoding::Utf8,
    },
    CharsetDefinition {
        name: "armscii8",
        has_collation: |id| matches!(id, 32 | 64 | 1056 | 1088),
        decoding: CharsetDecoding::Table(&single_byte::ARMSCII8),
    },
    CharsetDefinition {
        name: "big5",
        has_collation: |id| matches!(id, 1 | 84 | 1025 | 1108),
        decoding: CharsetDecoding::Adapted(&multi_byte::BIG5),
    },
    CharsetDefinition {
        name: "cp1250",
        has_collation: |id| matches!(id, 26 | 34 | 44 | 66 | 99 | 1050 | 1090),
        decoding: CharsetDecoding::Table(&single_byte::CP1250),
    },
    CharsetDefinition {
        name: "cp1251",
        has_collation: |id| matches!(id, 14 | 23 | 50..=52 | 1074..=1075),
        decoding: CharsetDecoding::Table(&single_byte::CP1251),
    },
    CharsetDefinition {
        name: "cp1256",
        has_collation: |id| matches!(id, 57 | 67 | 1081 | 1091),
        decoding: CharsetDecoding::Table(&single_byte::CP1256),
    },
    CharsetDefinition {
        name: "cp1257",
        has_collation: |id| matches!(id, 29 | 58..=59 | 1082..=1083),
        decoding: CharsetDecoding::Table(&single_byte::CP1257),
    },
    CharsetDefinition {
        name: "cp850",
        has_collation: |id| matches!(id, 4 | 80 | 1028 | 1104),
        decoding: CharsetDecoding::Table(&single_byte::CP850),
    },
    CharsetDefinition {
        name: "cp852",
        has_collation: |id| matches!(id, 40 | 81 | 1064 | 1105),
        decoding: CharsetDecoding::Table(&single_byte::CP852),
    },
    CharsetDefinition {
        name: "cp866",
        has_collation: |id| matches!(id, 36 | 68 | 1060 | 1092),
        decoding: CharsetDecoding::Table(&single_byte::CP866),
    },
    CharsetDefinition {
        name: "cp932",
        has_collation: |id| matches!(id, 95..=96 | 1119..=1120),
        decoding: CharsetDecoding::Standard(encoding_rs::SHIFT_JIS),
    },
    CharsetDefinition {
        name: "dec8",
        has_collation: |id| matches!(id, 3 | 69 | 1027 | 1093),
        decoding: CharsetDecoding::Table(&single_byte::DEC8),
    },
    CharsetDefinition {
        name: "eucjpms",
        has_collation: |id| matches!(id, 97..=98 | 1121..=1122),
        decoding: CharsetDecoding::Adapted(&multi_byte::EUCJPMS),
    },
    CharsetDefinition {
        name: "euckr",
        has_collation: |id| matches!(id, 19 | 85 | 1043 | 1109),
        decoding: CharsetDecoding::Standard(encoding_rs::EUC_KR),
    },
    CharsetDefinition {
        name: "gb18030",
        has_collation: |id| matches!(id, 248..=250),
        decoding: CharsetDecoding::Adapted(&multi_byte::GB18030),
    },
    CharsetDefinition {
        name: "gb2312",
        has_collation: |id| matches!(id, 24 | 86 | 1048 | 1110),
        decoding: CharsetDecoding::Adapted(&multi_byte::GB2312),
    },
    CharsetDefinition {
        name: "gbk",
        has_collation: |id| matches!(id, 28 | 87 | 1052 | 1111),
        decoding: CharsetDecoding::Standard(encoding_rs::GBK),
    },
    CharsetDefinition {
        name: "geostd8",
        has_collation: |id| matches!(id, 92..=93 | 1116..=1117),
        decoding: CharsetDecoding::Table(&single_byte::GEOSTD8),
    },
    CharsetDefinition {
        name: "greek",
        has_collation: |id| matches!(id, 25 | 70 | 1049 | 1094),
        decoding: CharsetDecoding::Table(&single_byte::GREEK),
    },
    CharsetDefinition {
        name: "hebrew",
        has_collation: |id| matches!(id, 16 | 71 | 1040 | 1095),
        decoding: CharsetDecoding::Table(&single_byte::HEBREW),
    },
    CharsetDefinition {
        name: "hp8",
        has_collation: |id| matches!(id, 6 | 72 | 1030 | 1096),
        decoding: CharsetDecoding::Table(&single_byte::HP8),
    },
    CharsetDefinition {
        name: "keybcs2",
        has_collation: |id| matches!(id, 37 | 73 | 1061 | 1097),
        decoding: CharsetDecoding::Table(&single_byte::KEYBCS2),
    },
    CharsetDefinition {
        name: "koi8r",
        has_collation: |id| matches!(id, 7 | 74 | 1031 | 1098),
        decoding: CharsetDecoding::Standard(encoding_rs::KOI8_R),
    },
    CharsetDefinition {
        name: "koi8u",
        has_collation: |id| matches!(id, 22 | 75 | 1046 | 1099),
        decoding: CharsetDecoding::Table(&single_byte::KOI8U),
    },
    CharsetDefinition {
        name: "latin2",
        has_collation: |id| matches!(id, 2 | 9 | 21 | 27 | 77 | 1033 | 1101),
        decoding: CharsetDecoding::Standard(encoding_rs::ISO_8859_2),
    },
    CharsetDefinition {
        name: "latin5",
        has_collation: |id| matches!(id, 30 | 78 | 1054 | 1102),
        decoding: CharsetDecoding::Table(&single_byte::LATIN5),
    },
    CharsetDefinition {
        name: "latin7",
        has_collation: |id| matches!(id, 20 | 41..=42 | 79 | 1065 | 1103),
        decoding: CharsetDecoding::Standard(encoding_rs::ISO_8859_13),
    },
    CharsetDefinition {
        name: "macce",
        has_collation: |id| matches!(id, 38 | 43 | 1062 | 1067),
        decoding: CharsetDecoding::Table(&single_byte::MACCE),
    },
    CharsetDefinition {
        name: "macroman",
        has_collation: |id| matches!(id, 39 | 53 | 1063 | 1077),
        decoding: CharsetDecoding::Standard(encoding_rs::MACINTOSH),
    },
    CharsetDefinition {
        name: "sjis",
        has_collation: |id| matches!(id, 13 | 88 | 1037 | 1112),
        decoding: CharsetDecoding::Adapted(&multi_byte::SJIS),
    },
    CharsetDefinition {
        name: "swe7",
        has_collation: |id| matches!(id, 10 | 82 | 1034 | 1106),
        decoding: CharsetDecoding::Swe7,
    },
    CharsetDefinition {
        name: "tis620",
        has_collation: |id| matches!(id, 18 | 89 | 1042 | 1113),
        decoding: CharsetDecoding::Table(&single_byte::TIS620),
    },
    CharsetDefinition {
        name: "ucs2",
        has_collation: |id| matches!(id, 35 | 90 | 128..=151 | 159 | 640..=642 | 1059 | 1114 | 1152 | 1174 | 2560..=2815),
        decoding: CharsetDecoding::Ucs2,
    },
    CharsetDefinition {
        name: "ujis",
        has_collation: |id| matches!(id, 12 | 91 | 1036 | 1115),
        decoding: CharsetDecoding::Adapted(&multi_byte::UJIS),
    },
    CharsetDefinition {
        name: "utf16",
        has_collation: |id| matches!(id, 54..=55 | 101..=124 | 672..=674 | 1078..=1079 | 1125 | 1147 | 2816..=3071),
        decoding: CharsetDecoding::Utf16,
    },
    CharsetDefinition {
        name: "utf16le",
        has_collation: |id| matches!(id, 56 | 62 | 1080 | 1086),
        decoding: CharsetDecoding::Utf16Le,
    },
    CharsetDefinition {
        name: "utf32",
        has_collation: |id| matches!(id, 60..=61 | 160..=183 | 736..=738 | 1084..=1085 | 1184 | 1206 | 3072..=3327),
        decoding: CharsetDecoding::Utf32,
    },
];
