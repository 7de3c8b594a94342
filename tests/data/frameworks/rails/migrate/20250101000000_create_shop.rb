class CreateShop < ActiveRecord::Migration[7.2]
  def change
    create_table :shop_orders do |t|
      t.string :status, null: false, default: "created"
      t.integer :total, null: false
      t.timestamps
    end
    create_table :outbox_events do |t|
      t.string :event, null: false
      t.references :aggregate, polymorphic: true, null: false
      t.column :payload, connection.adapter_name == "PostgreSQL" ? :jsonb : :json, null: false
      t.timestamps
    end
  end
end
