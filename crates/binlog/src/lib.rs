mod byte_reader;
pub mod events;
pub mod rows;
