require "active_record"
ActiveRecord::Base.establish_connection(ENV.fetch("DATABASE_URL"))

class OutboxEvent < ActiveRecord::Base
  belongs_to :aggregate, polymorphic: true
end

module Shop
  def self.table_name_prefix = "shop_"

  class Order < ActiveRecord::Base
    has_many :outbox_events, as: :aggregate
    after_save { outbox_events.create!(event: "order_#{status}", payload: { order_id: id, status:, total: }) }
  end
end

if ARGV[0] == "create"
  ActiveRecord::Migration.verbose = false
  ActiveRecord::MigrationContext.new("#{__dir__}/migrate").migrate
else
  first = Shop::Order.create!(total: 99)
  Shop::Order.create!(total: 15)
  first.update!(status: "paid")
end
